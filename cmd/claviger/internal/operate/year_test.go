//go:build unix

package operate

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const derive = "key derive --cluster @production/cluster.json --machine laptop --image orders --name db --purpose aes-256 --generation 1"

// requestKeys requests a key repeatedly, until stop is called. Each request must return that key.
func (l *lab) requestKeys(want string) (stop func()) {
	ctx, cancel := context.WithCancel(l.t.Context())
	var asking sync.WaitGroup
	count := 0
	asking.Go(func() {
		for ; ctx.Err() == nil; <-time.After(200 * time.Millisecond) {
			if code, out := l.try(ctx, derive); ctx.Err() == nil && (code != 0 || !strings.Contains(out, want)) {
				l.t.Errorf("a key request has failed:\n%s", out)
			}
			count++
		}
	})
	l.t.Cleanup(asking.Wait)
	return func() {
		cancel()
		asking.Wait()
		l.t.Logf("%d key requests", count)
		if count < 10 {
			l.t.Error("want at least 10 key requests, or the test proves nothing")
		}
	}
}

// checkPrometheus starts Prometheus with the generated configuration, and waits until it reports this number of ready machines.
func (l *lab) scrape(ready int) {
	address := l.newVM("prometheus").at(0)
	cmd := exec.Command("prometheus", "--config.file", l.path("production/prometheus/scrape.yaml"), "--storage.tsdb.path", l.t.TempDir(), "--web.listen-address", address)
	cmd.Stderr = &l.vms["prometheus"].log
	must(l.t, cmd.Start())
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	l.eventually("Prometheus", func() bool {
		answer, err := http.Get("http://" + address + "/api/v1/query?query=sum(claviger_ready)")
		if err != nil {
			return false
		}
		defer answer.Body.Close()
		body, _ := io.ReadAll(answer.Body)
		return strings.Contains(string(body), fmt.Sprintf(`,"%d"]`, ready))
	})
}

func (l *lab) recoveryFlags(folder string) string {
	return fmt.Sprintf(" --cluster-id %s --node-policy @%s/node-policy.json", l.clusterID(), folder)
}

func (l *lab) returnShares(folder string, operators ...string) {
	line := "cluster recover return --request @" + folder + "/recovery/recovery-request.json" + l.recoveryFlags(folder)
	for _, name := range operators {
		line += " --share-key @" + name + "-share.key"
	}
	l.says(0, "which is enough", line)
}

// restore recovers the cluster from a snapshot into the folder restored.
func (l *lab) restore(file string) {
	carry := "cluster recover run @restored --on a --from @" + file
	l.says(0, "waits for shares", carry)
	l.returnShares("restored", "alice", "bob")
	moves := l.find(l.says(0, "waits for approvals", carry), `--accept-lost-entries( --moves-by .*)`)
	approve := "cluster recover approve --report @restored/recovery/recovery-report.json --destroyed all" + l.recoveryFlags("restored") + moves
	l.says(2, "--accept-lost-entries", approve)
	approve += " --accept-lost-entries"
	l.says(0, "which is enough", approve+l.find(l.says(0, "", approve), `( --statement \w+)`)+" --key @alice.key --key @bob.key")
	l.says(0, "RECOVERED", carry)
}

func TestUpdateReplaceAndRestoreUnderLoad(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("prometheus"); err != nil {
		t.Skip("SKIPPED: there is no prometheus, which Debian has in its package prometheus")
	}
	l := newCluster(t, "a", "b", "c")
	key := l.find(l.says(0, "", derive), `(?m)^key +([0-9a-f]{64})$`)
	stop := l.requestKeys(key)
	l.scrape(3)
	l.says(0, "nodes a, b, c", "cluster snapshot @production @before.zip")

	l.image = "2"
	l.measure("production/registers.json", "2")
	l.says(0, "1 of 2 signatures", apply+" --key @alice.key")
	l.wantRestarts("")
	l.says(0, "policy-3", apply+" --key @bob.key")
	l.wantRestarts("a b c")

	l.vms["b"].stop()
	l.edit(func(s *clusterspec.Spec) { s.Nodes["b"] = l.newVM("b2").boot().at(0) })
	l.says(0, "3 nodes vote", apply)
	l.wantRestarts("")
	l.says(0, "nodes a, b, c", "cluster snapshot @production @after.zip")
	stop()

	for _, name := range []string{"a", "b2", "c"} {
		l.vms[name].erase().name = "new-" + name
	}
	for _, name := range []string{"a", "b2", "c"} {
		l.vms[name].boot()
	}
	l.restore("after.zip")
	l.says(0, "snapshots/epoch-2", "cluster apply @restored --yes --timeout 2m")
	l.wantRestarts("")
	l.says(0, key, derive)
}

func TestSnapshotsAreVerifiedAndRehearsed(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")

	// A change of operators makes new shares, and the next apply saves them.
	carol := l.says(0, "", "cluster operator-key --out @carol.key --share-key @carol-share.key")
	change := "cluster operators --cluster @production/cluster.json --key @alice.key --key @bob.key --add " + l.find(carol, `public key +(\w+)`)
	for _, keys := range []string{l.read("alice.txt"), l.read("bob.txt"), carol} {
		change += " --recipient " + l.find(keys, `public key +(\w+)`) + "=" + l.find(keys, `recipient +(\w+)`)
	}
	l.says(0, "accepted", change)
	file := "production/" + l.find(l.says(0, "--new-join-key", apply), `(snapshots/\S+zip)`)
	whole := l.read(file)
	for _, secret := range []string{"setup.key", "a/join.key", "prometheus/client.key"} {
		if strings.Contains(whole, strings.TrimSpace(l.read("production/"+secret))) {
			t.Errorf("the snapshot contains %s", secret)
		}
	}
	rehearse := "cluster recover run @drill --rehearse --on " + l.newVM("spare").boot().at(0) + " --from @"
	l.write("cut.zip", whole[:len(whole)/2])
	l.says(1, "truncated or altered", rehearse+"cut.zip")
	l.says(0, "waits for shares", rehearse+file)
	l.returnShares("drill", "alice", "carol")
	l.says(0, "the archives restore epoch 1", rehearse+file)

	// The enclave detects damage that the snapshot's hashes did not reveal.
	damageArchive(t, l.path("drill/b"))
	l.says(0, "waits for shares", rehearse+file)
	l.returnShares("drill", "bob", "carol")
	l.says(1, "is damaged", rehearse+file)

	l.says(2, "is in use", "cluster recover run @production --on a --from @"+file)
	l.says(2, "replaces no file", "cluster snapshot @production @"+file)
	damageArchive(t, l.vms["c"].disk)
	l.find(l.says(1, "its disk differs", "cluster snapshot @production @two.zip"), `(nodes a, b)\.`)
	damageArchive(t, l.vms["b"].disk)
	l.says(1, "without a quorum: 1 of 3", "cluster snapshot @production @one.zip")
	damageArchive(t, l.vms["a"].disk)
	l.says(1, "no snapshot was written", "cluster snapshot @production @none.zip")
	if _, err := os.Stat(l.path("none.zip")); err == nil {
		t.Error("a snapshot without any good copy was written")
	}
}

func damageArchive(t *testing.T, dir string) {
	segments, _ := filepath.Glob(dir + "/data/*/*.records")
	for _, name := range segments {
		text := clitest.Read(t, name)
		file, err := os.OpenFile(name, os.O_WRONLY, 0)
		must(t, err)
		_, err = file.WriteAt([]byte{^text[len(text)/2]}, int64(len(text)/2))
		must(t, err)
		must(t, file.Close())
	}
}
