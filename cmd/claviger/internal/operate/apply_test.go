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

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestBootstrapNeedsPinnedFirmwareAndEachOperator(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newDeployment(t)
	l.wantOutput(0, "", "sim firmware --announce @next.binarypb")
	l.wantOutput(0, "", "sim firmware b")
	init := l.initLine("a", "b")
	l.wantOutput(1, "is not pinned", init+" --expected @registers.json")
	l.wantOutput(2, "same machine", fmt.Sprint(init, " --node localhost:", l.vms["a"].port))
	l.wantOutput(0, "NOT PINNED", init)
	l.wantOutput(1, "is not pinned", signedApply)
	l.editSpec(func(s *clusterspec.Spec) { s.Image.Registers = "../registers.json" })
	l.wantOutput(1, "is not pinned", signedApply)
	l.editSpec(func(s *clusterspec.Spec) { s.Image.Firmware = []string{"../next.binarypb"} })
	l.wantOutput(0, "nothing was changed", signedApply+" --dry-run")
	if _, err := os.Stat(l.vms["a"].disk + "/setup.pub"); err == nil {
		t.Fatal("the dry run has configured the node")
	}
	l.wantOutput(1, "nothing was signed", "cluster apply @production --key @alice.key")
	l.stdin = "yes\r\n"
	l.wantOutput(0, "Waiting for signatures", "cluster apply @production --key @alice.key")
	l.wantOutput(0, "2 nodes vote", "cluster apply @production --key @bob.key")
	l.wantNoPlan("")

	l.stdin = "yes\nyes\n" // for the plan, and for the statement
	l.wantOutput(0, "1 of 2", "cluster apply @production --new-join-key --key @alice.key")
	old := l.vms["b"].readFile("join.key")
	l.wantOutput(0, "2 nodes vote", "cluster apply @production --key @bob.key")
	if now := l.vms["b"].readFile("join.key"); now == old || !strings.Contains(l.wantOutput(0, "", "cluster moves --cluster @production/cluster.json"), publicKeyOfSeedFile([]byte(now)).String()) {
		t.Error("the node lacks the new join key")
	}
	l.editSpec(func(s *clusterspec.Spec) { s.Settings = clusterspec.Settings{"fsync": "relaxed"} })
	l.wantOutput(1, "would break the quorum", apply)
	l.wantRestarts("")
}

func TestSettingsReachOneNodeAtATime(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	generated := l.readFile("production/b/node.yaml")
	l.writeFile("production/b/node.yaml", generated+"timeout_scale: 3\n")
	l.wantOutput(2, "edited by hand", apply)
	l.writeFile("production/b/node.yaml", generated)

	l.editSpec(func(s *clusterspec.Spec) {
		s.Settings = clusterspec.Settings{"fsync": "relaxed"}
		s.Hooks.Reboot = "../bad"
	})
	l.wantOutput(2, "hooks.reboot", apply+" --dry-run")
	l.writeScript("bad", "exit 3")
	l.wantOutput(1, "--yes", "cluster apply @production")
	l.wantOutput(1, "exit status 3", apply)

	// Reverting the edit restarts nothing, and neither does deleting a generated file.
	edited := l.readFile("production/cluster.yaml")
	l.editSpec(func(s *clusterspec.Spec) { s.Settings = nil })
	must(t, os.Remove(l.pathOf("production/c/node.yaml")))
	l.wantOutput(0, "3 nodes vote", apply)
	if strings.Contains(l.vms["a"].readFile("node.yaml"), "relaxed") {
		t.Error("the first node still has the reverted setting")
	}

	// An outdated copy of the folder, from before cluster.yaml, must not revoke the keys that the file has granted.
	for _, name := range []string{"setup.key", "cluster.json", "a/node.yaml", "b/node.yaml", "c/node.yaml"} {
		must(t, clusterfolder.Write(l.pathOf("old"), name, []byte(l.readFile("production/"+name))))
	}
	l.wantOutput(2, "has been managed with such a file", "cluster apply @old --yes")

	l.writeFile("production/cluster.yaml", edited)
	l.writeScript("bad", "exec sleep 600")
	l.wantOutput(1, "did not finish", apply+" --hook-timeout 200ms")
	l.writeScript("bad", "true")
	l.wantOutput(1, "has not restarted", "cluster apply @production --yes --timeout 8s")
	if strings.Contains(l.vms["b"].readFile("node.yaml"), "relaxed") {
		t.Error("the second node got the settings before the first had restarted with them")
	}

	l.editSpec(func(s *clusterspec.Spec) { s.Hooks.Reboot = "" })
	l.onHook = func() {
		if code, out := l.tryCommand(t.Context(), apply); code != 1 || !strings.Contains(out, "another 'cluster apply' is running") {
			t.Errorf("a concurrent run: exit code %d, want 1 and a refusal:\n%s", code, out)
		}
	}
	l.wantOutput(0, "3 nodes vote", apply)
	l.wantRestarts("a b c")
	l.mustMatch(l.vms["c"].readFile("node.yaml"), `(fsync: relaxed)`)
	l.wantNoPlan("")
	l.wantOutput(0, "bootstrapped a cluster", "cluster logs @production a") // from before its restart

	// A provider that boots the old image again stops the update at the first node.
	l.onHook = func() {}
	l.writeMeasurements("production/registers.json", "2")
	l.wantOutput(1, "not with the pinned image", signedApply)
	l.wantRestarts("a")
	l.writeMeasurements("production/registers.json", "1")
	l.wantOutput(0, "3 nodes vote", signedApply)
	l.wantRestarts("")
}

// apply restarts nothing while a node is down, does not respond, or refuses the management key. It can still replace that node.
func TestDeadSlowAndForeignNodes(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	c := l.vms["c"]
	l.editSpec(func(s *clusterspec.Spec) { s.Nodes["d"] = fmt.Sprint("localhost:", c.port) })
	l.wantOutput(2, "same machine", apply)
	l.editSpec(func(s *clusterspec.Spec) {
		delete(s.Nodes, "d")
		s.Settings = clusterspec.Settings{"fsync": "relaxed"}
	})

	rejoin := func() {
		c.bootDaemon()
		must(t, c.Await("the setup endpoint is closed"))
		l.wantOutput(0, "", "cluster status --cluster @production/cluster.json --wait 3 --timeout 2m")
	}
	must(t, clusterfolder.Write(c.disk, "setup.pub", []byte(l.newKey("other.key"))))
	rejoin()
	l.wantOutput(0, "revoke the admin key", apply+" --dry-run")
	must(t, os.Remove(c.disk+"/access"))
	rejoin()
	l.wantOutput(1, "does not accept your management key", signedApply)
	c.Stop()
	l.wantOutput(1, "permanently gone", signedApply)
	silent, err := net.Listen("tcp", c.addressAt(400))
	must(t, err)
	l.wantOutput(1, "node c: ", "cluster apply @production --yes --timeout 8s")
	must(t, silent.Close())

	// A healthy node does not leave while the quorum needs it.
	l.editSpec(func(s *clusterspec.Spec) { delete(s.Nodes, "b"); s.Settings = nil })
	l.wantOutput(1, "not a quorum", signedApply)
	l.wantRestarts("")

	l.editSpec(func(s *clusterspec.Spec) {
		s.Nodes = map[string]string{"a": s.Nodes["a"], "b": l.vms["b"].addressAt(0), "d": l.newVM("d").bootDaemon().addressAt(0)}
	})
	l.wantOutput(0, "may take slot d", apply+" --key @alice.key")
	l.wantOutput(0, "slot c is removed", apply+" --key @bob.key")
	l.wantOutput(0, "3 nodes vote", apply+" --key @alice.key")
	l.wantNoPlan("")
}

func TestManagementKeysAreReplacedEvenWhenLost(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	l.editSpec(func(s *clusterspec.Spec) {
		s.Access = map[string]clusterspec.Grant{"new": {Key: l.newKey("new.key"), Role: "admin"}, "cron": {Key: l.newKey("cron.key"), Role: "backup"}}
		s.TimeServers = []string{"127.0.0.1:1123"}
	})
	l.wantOutput(2, "lock you out", apply)
	l.wantOutput(0, "revoke the admin key", apply+bringBack+" --management-key @new.key")
	l.mustMatch(l.vms["b"].readFile("time-servers"), `(:1123)`)
	l.wantOutput(1, "lacks the role admin", "cluster logs @production b")
	must(t, os.Remove(l.pathOf("production/setup.key")))
	l.wantOutput(2, "If all admin keys are lost", apply)
	l.wantOutput(0, "nodes a, b, c", "cluster snapshot @production @nightly.zip --management-key @cron.key")

	// Without an admin key, the operators' signatures still move the cluster to new machines.
	l.editSpec(func(s *clusterspec.Spec) {
		s.Access = map[string]clusterspec.Grant{"setup": {Key: l.newKey("production/setup.key"), Role: "admin"}}
		s.Nodes = map[string]string{}
		for _, slot := range []string{"d", "e", "f"} {
			s.Nodes[slot] = l.newVM(slot).bootDaemon().addressAt(0)
		}
	})
	l.wantOutput(0, "3 nodes vote", signedApply)
	for _, slot := range []string{"a", "b", "c"} {
		l.vms[slot].Stop()
	}
	l.vms["d"].eraseDisk().bootDaemon()
	l.wantOutput(0, "3 nodes vote", apply)
	l.wantRestarts("")
}

// bootstrapAsSetup leaves the folder production and its nodes as 'cluster setup' of earlier releases did. That command
// used only the setup endpoints, and delivered no management keys.
func (l *deployment) bootstrapAsSetup(slots ...string) {
	t := l.t
	site, key := l.openSite()
	const confirmed = true
	_, err := site.Bootstrap(t.Context(), key, []string{l.pathOf("alice.key"), l.pathOf("bob.key")}, confirmed)
	must(t, err)
	for _, slot := range slots {
		must(t, site.StartNode(t.Context(), key, slot))
	}
	for _, slot := range slots {
		must(t, l.vms[slot].Await("the setup endpoint is closed"))
	}
	l.wantOutput(0, "", fmt.Sprintf("cluster status --cluster @production/cluster.json --timeout 2m --wait %d", len(slots)))
}

func TestFolderOfSetupIsAdoptedWithoutRestarts(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newDeployment(t)
	l.wantOutput(0, "", l.initLine("a", "b"))
	must(t, os.Remove(l.pathOf("production/cluster.yaml")))
	for _, dir := range []string{"production/a/", "production/b/"} {
		must(t, os.Remove(l.pathOf(dir+"node.sum")))
		l.writeFile(dir+"node.yaml", l.readFile(dir+"node.yaml")+"min_epoch: 1\n")
	}
	l.bootstrapAsSetup("a", "b")
	l.mustMatch(l.wantOutput(0, "2 nodes vote", apply), `(has no cluster.yaml)`)
	l.mustMatch(l.readFile("production/cluster.yaml"), `(min_epoch: 1)`)
	l.wantNoPlan("")
}

// applyWithInterrupts interrupts the first run at its first request, the second at its second, and so on, until a run ends by itself.
// It starts again from the first request whenever a run has got to a new step.
func (l *deployment) applyWithInterrupts() {
	started := map[string]bool{}
	for number, cuts := int64(1), 0; ; number, cuts = number+1, cuts+1 {
		ctx, cancel := context.WithCancel(l.t.Context())
		var sent atomic.Int64
		code, out := l.tryCommand(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{WroteRequest: func(httptrace.WroteRequestInfo) {
			if sent.Add(1) == number {
				cancel()
			}
		}}), signedApply)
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
	l := newDeployment(t)
	l.wantOutput(0, "", l.initLine("a", "b", "c")+" --expected @registers.json")
	l.applyWithInterrupts()
	key := l.mustMatch(l.wantOutput(0, "", derive), `(?m)^key +([0-9a-f]{64})$`)
	stop := l.requestKeys(key)
	l.image = "2"
	l.writeMeasurements("production/registers.json", "2")
	l.editSpec(func(s *clusterspec.Spec) {
		delete(s.Nodes, "c")
		s.Nodes["d"] = l.newVM("d").bootDaemon().addressAt(0)
		s.Settings = clusterspec.Settings{"fsync": "relaxed"}
	})
	l.applyWithInterrupts()
	stop()
	l.wantRestarts("a b")
	l.wantNoPlan("")
}
