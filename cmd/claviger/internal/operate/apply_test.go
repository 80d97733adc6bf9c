//go:build unix

package operate

import (
	"context"
	"fmt"
	"net"
	"net/http/httptrace"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestBootstrapNeedsPinnedFirmwareAndEachOperator(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newLab(t)
	l.says(0, "", "sim firmware --announce @next.binarypb")
	l.says(0, "", "sim firmware b")
	init := l.initLine("a", "b")
	l.says(1, "is not pinned", init+" --expected @registers.json")
	l.says(2, "same machine", fmt.Sprint(init, " --node localhost:", l.vms["a"].port))
	l.says(0, "NOT PINNED", init)
	l.says(1, "is not pinned", signed)
	l.edit(func(s *clusterspec.Spec) { s.Image.Registers = "../registers.json" })
	l.says(1, "is not pinned", signed)
	l.edit(func(s *clusterspec.Spec) { s.Image.Firmware = []string{"../next.binarypb"} })
	l.says(0, "nothing was changed", signed+" --dry-run")
	if _, err := os.Stat(l.vms["a"].disk + "/setup.pub"); err == nil {
		t.Fatal("the dry run has configured the node")
	}
	l.says(1, "nothing was signed", "cluster apply @production --key @alice.key")
	l.typed = "yes\r\n"
	l.says(0, "Waiting for signatures", "cluster apply @production --key @alice.key")
	l.says(0, "2 nodes vote", "cluster apply @production --key @bob.key")
	l.wantNoPlan("")

	l.typed = "yes\nyes\n" // for the plan, and for the statement
	l.says(0, "1 of 2", "cluster apply @production --new-join-key --key @alice.key")
	old := l.vms["b"].read("join.key")
	l.says(0, "2 nodes vote", "cluster apply @production --key @bob.key")
	if now := l.vms["b"].read("join.key"); now == old || !strings.Contains(l.says(0, "", "cluster moves --cluster @production/cluster.json"), publicKeyOfSeedFile([]byte(now)).String()) {
		t.Error("the node lacks the new join key")
	}
	l.edit(func(s *clusterspec.Spec) { s.Settings = clusterspec.Settings{"fsync": "relaxed"} })
	l.says(1, "would break the quorum", apply)
	l.wantRestarts("")
}

func TestSettingsReachOneNodeAtATime(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	generated := l.read("production/b/node.yaml")
	l.write("production/b/node.yaml", generated+"timeout_scale: 3\n")
	l.says(2, "edited by hand", apply)
	l.write("production/b/node.yaml", generated)

	l.edit(func(s *clusterspec.Spec) {
		s.Settings = clusterspec.Settings{"fsync": "relaxed"}
		s.Hooks.Reboot = "../bad"
	})
	l.says(2, "hooks.reboot", apply+" --dry-run")
	l.script("bad", "exit 3")
	l.says(1, "--yes", "cluster apply @production")
	l.says(1, "exit status 3", apply)

	// Reverting the edit restarts nothing, and neither does deleting a generated file.
	edited := l.read("production/cluster.yaml")
	l.edit(func(s *clusterspec.Spec) { s.Settings = nil })
	must(t, os.Remove(l.path("production/c/node.yaml")))
	l.says(0, "3 nodes vote", apply)
	if strings.Contains(l.vms["a"].read("node.yaml"), "relaxed") {
		t.Error("the first node still has the reverted setting")
	}

	// An outdated copy of the folder, from before cluster.yaml, must not revoke the keys that the file has granted.
	for _, name := range []string{"setup.key", "cluster.json", "a/node.yaml", "b/node.yaml", "c/node.yaml"} {
		must(t, clusterspec.Write(l.path("old"), name, []byte(l.read("production/"+name))))
	}
	l.says(2, "has been managed with such a file", "cluster apply @old --yes")

	l.write("production/cluster.yaml", edited)
	l.script("bad", "exec sleep 600")
	l.says(1, "did not finish", apply+" --hook-timeout 200ms")
	l.script("bad", "true")
	l.says(1, "has not restarted", "cluster apply @production --yes --timeout 8s")
	if strings.Contains(l.vms["b"].read("node.yaml"), "relaxed") {
		t.Error("the second node got the settings before the first had restarted with them")
	}

	l.edit(func(s *clusterspec.Spec) { s.Hooks.Reboot = "" })
	l.onHook = func() {
		if code, out := l.try(t.Context(), apply); code != 1 || !strings.Contains(out, "another 'cluster apply' is running") {
			t.Errorf("a concurrent run: exit code %d, want 1 and a refusal:\n%s", code, out)
		}
	}
	l.says(0, "3 nodes vote", apply)
	l.wantRestarts("a b c")
	l.find(l.vms["c"].read("node.yaml"), `(fsync: relaxed)`)
	l.wantNoPlan("")
	l.says(0, "bootstrapped a cluster", "cluster logs @production a") // from before its restart

	// A provider that boots the old image again stops the update at the first node.
	l.onHook = func() {}
	l.measure("production/registers.json", "2")
	l.says(1, "not with the pinned image", signed)
	l.wantRestarts("a")
	l.measure("production/registers.json", "1")
	l.says(0, "3 nodes vote", signed)
	l.wantRestarts("")
}

// apply restarts nothing while a node is down, does not respond, or refuses the management key. It can still replace that node.
func TestDeadSlowAndForeignNodes(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	c := l.vms["c"]
	l.edit(func(s *clusterspec.Spec) { s.Nodes["d"] = fmt.Sprint("localhost:", c.port) })
	l.says(2, "same machine", apply)
	l.edit(func(s *clusterspec.Spec) {
		delete(s.Nodes, "d")
		s.Settings = clusterspec.Settings{"fsync": "relaxed"}
	})

	rejoin := func() {
		before := len(c.log.String())
		c.boot()
		l.eventually("c to serve", func() bool { return strings.Contains(c.log.String()[before:], "the setup endpoint is closed") })
		l.says(0, "", "cluster status --cluster @production/cluster.json --wait 3 --timeout 2m")
	}
	must(t, clusterspec.Write(c.disk, "setup.pub", []byte(l.newKey("other.key"))))
	rejoin()
	l.says(0, "revoke the admin key", apply+" --dry-run")
	must(t, os.Remove(c.disk+"/access"))
	rejoin()
	l.says(1, "does not accept your management key", signed)
	l.says(1, "does not accept your management key", "cluster setup @production")
	c.stop()
	l.says(1, "permanently gone", signed)
	var silent net.Listener
	var err error
	l.eventually("the stopped node's port", func() bool {
		silent, err = net.Listen("tcp", c.at(400))
		return err == nil
	})
	must(t, err)
	l.says(1, "node c: ", "cluster apply @production --yes --timeout 8s")
	must(t, silent.Close())

	// A healthy node does not leave while the quorum needs it.
	l.edit(func(s *clusterspec.Spec) { delete(s.Nodes, "b"); s.Settings = nil })
	l.says(1, "not a quorum", signed)
	l.wantRestarts("")

	l.edit(func(s *clusterspec.Spec) {
		s.Nodes = map[string]string{"a": s.Nodes["a"], "b": l.vms["b"].at(0), "d": l.newVM("d").boot().at(0)}
	})
	l.says(0, "may take slot d", apply+" --key @alice.key")
	l.says(0, "slot c is removed", apply+" --key @bob.key")
	l.says(0, "3 nodes vote", apply+" --key @alice.key")
	l.wantNoPlan("")
}

func TestManagementKeysAreReplacedEvenWhenLost(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	l.edit(func(s *clusterspec.Spec) {
		s.Access = map[string]clusterspec.Grant{"new": {Key: l.newKey("new.key"), Role: "admin"}, "cron": {Key: l.newKey("cron.key"), Role: "backup"}}
		s.TimeServers = []string{"127.0.0.1:1123"}
	})
	l.says(2, "lock you out", apply)
	l.says(0, "revoke the admin key", apply+" --management-key @new.key")
	l.find(l.vms["b"].read("time-servers"), `(:1123)`)
	l.says(1, "lacks the role admin", "cluster logs @production b")
	must(t, os.Remove(l.path("production/setup.key")))
	l.says(2, "If all admin keys are lost", apply)
	l.says(0, "nodes a, b, c", "cluster snapshot @production @nightly.zip --management-key @cron.key")

	// Without an admin key, the operators' signatures still move the cluster to new machines.
	l.edit(func(s *clusterspec.Spec) {
		s.Access = map[string]clusterspec.Grant{"setup": {Key: l.newKey("production/setup.key"), Role: "admin"}}
		s.Nodes = map[string]string{}
		for _, slot := range []string{"d", "e", "f"} {
			s.Nodes[slot] = l.newVM(slot).boot().at(0)
		}
	})
	l.says(0, "3 nodes vote", signed)
	for _, slot := range []string{"a", "b", "c"} {
		l.vms[slot].stop()
	}
	l.vms["d"].erase().boot()
	l.says(0, "3 nodes vote", apply)
	l.wantRestarts("")
}

func TestFolderOfSetupIsAdoptedWithoutRestarts(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newLab(t)
	l.says(0, "", l.initLine("a", "b"))
	must(t, os.Remove(l.path("production/cluster.yaml")))
	for _, dir := range []string{"production/a/", "production/b/"} {
		must(t, os.Remove(l.path(dir+"node.sum")))
		l.write(dir+"node.yaml", l.read(dir+"node.yaml")+"min_epoch: 1\n")
	}
	l.typed = "yes\n"
	l.says(0, "2 nodes vote", "cluster setup @production --key @alice.key --key @bob.key")
	l.find(l.says(0, "2 nodes vote", apply), `(has no cluster.yaml)`)
	l.find(l.read("production/cluster.yaml"), `(min_epoch: 1)`)
	l.wantNoPlan("")
}

// applyWithInterrupts interrupts the first run at its first request, the second at its second, and so on, until a run ends by itself.
// It starts again from the first request whenever a run has got to a new step.
func (l *lab) applyWithInterrupts() {
	started := map[string]bool{}
	for number, cuts := int64(1), 0; ; number, cuts = number+1, cuts+1 {
		ctx, cancel := context.WithCancel(l.t.Context())
		var sent atomic.Int64
		code, out := l.try(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{WroteRequest: func(httptrace.WroteRequestInfo) {
			if sent.Add(1) == number {
				cancel()
			}
		}}), signed)
		interrupted := ctx.Err() != nil
		cancel()
		if !interrupted {
			l.t.Logf("%d interrupted runs", cuts)
			if code != 0 || cuts < 20 {
				l.t.Fatalf("exit code %d after %d interrupted runs, want 0 after at least 20:\n%s", code, cuts, out)
			}
			return
		}
		_, plan, _ := strings.Cut(out, "  1. ")
		if first, _, _ := strings.Cut(plan, "\n"); !started[first] {
			started[first], number = true, 0
		}
	}
}

func TestApplyIsInterruptedAtEachRequest(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	l := newLab(t)
	l.says(0, "", l.initLine("a", "b", "c")+" --expected @registers.json")
	l.applyWithInterrupts()
	key := l.find(l.says(0, "", derive), `(?m)^key +([0-9a-f]{64})$`)
	stop := l.requestKeys(key)
	l.image = "2"
	l.measure("production/registers.json", "2")
	l.edit(func(s *clusterspec.Spec) {
		delete(s.Nodes, "c")
		s.Nodes["d"] = l.newVM("d").boot().at(0)
		s.Settings = clusterspec.Settings{"fsync": "relaxed"}
	})
	l.applyWithInterrupts()
	stop()
	l.wantRestarts("a b")
	l.wantNoPlan("")
}
