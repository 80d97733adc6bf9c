//go:build unix

package operate

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http/httptrace"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/snapshot"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const (
	asAlice = " --key @alice.key --share-key @alice-share.key"
	asBob   = " --key @bob.key --share-key @bob-share.key"
)

// restoreOf returns the command that restores a snapshot, or for an empty name the nodes' disks.
func restoreOf(file string) string {
	if file == "" {
		return "cluster restore @production --yes"
	}
	return "cluster restore @production @" + file + " --yes"
}

func (l *deployment) deriveKey() string {
	return l.mustMatch(l.wantOutput(0, "", derive), `(?m)^key +([0-9a-f]{64})$`)
}

func (l *deployment) wantKey(key string) { l.wantOutput(0, key, derive) }

// replaceMachines destroys nodes, and boots other machines with empty disks at their addresses.
func (l *deployment) replaceMachines(slots ...string) {
	for _, slot := range slots {
		l.vms[slot].eraseDisk().name += "-new"
	}
	for _, slot := range slots {
		l.vms[slot].bootDaemon()
	}
}

// syncFolder copies what git would from one operator's folder to another's: all changes but those of ignored files.
func (l *deployment) syncFolder(from, to string) {
	tracked := func(dir string) (names []string) {
		_ = fs.WalkDir(os.DirFS(l.pathOf(dir)), ".", func(name string, e fs.DirEntry, err error) error {
			switch {
			case err != nil:
			case e.IsDir() && (e.Name() == "data" || e.Name() == "snapshots" || e.Name() == "recovery"):
				return fs.SkipDir
			case !e.IsDir() && e.Name() != "join.key":
				names = append(names, name)
			}
			return err
		})
		return names
	}
	for _, name := range tracked(to) {
		must(l.t, os.Remove(l.pathOf(to+"/"+name)))
	}
	for _, name := range tracked(from) {
		must(l.t, clusterfolder.Write(l.pathOf(to), name, []byte(l.readFile(from+"/"+name))))
	}
}

func TestRestoreSignsNothingThatItsJournalLacks(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	key := l.deriveKey()
	l.wantOutput(0, "", "cluster snapshot @production @monday.zip")
	l.replaceMachines("a")

	// The restore must still be able to read the journal. Nothing is appended to one in UTF-16, even by root.
	saved := l.readFile("bob.key.journal")
	wide := []byte{0xff, 0xfe}
	for _, b := range []byte(saved) {
		wide = append(wide, b, 0)
	}
	l.writeFile("bob.key.journal", string(wide))
	restore := restoreOf("monday.zip")
	l.wantOutput(1, "the journal cannot be written", restore+asAlice+asBob)
	l.mustMatch(l.wantOutput(4, "Missing: bob", restore+asAlice), `(was taken on .*may have a later history)`)

	l.writeFile("bob.key.journal", saved)
	l.wantOutput(0, "1 node votes", restore+asAlice+asBob)
	l.wantKey(key)
}

func TestRestoreFromASnapshotOnTwoLaptopsAtNewAddresses(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	key := l.deriveKey()
	l.wantOutput(0, "", "cluster snapshot @production @monday.zip")
	l.wantOutput(1, "run 'claviger cluster apply "+l.pathOf("production"), restoreOf("monday.zip")+asAlice)
	for _, slot := range []string{"a", "b", "c"} {
		l.vms[slot].eraseDisk()
		l.editSpec(func(s *clusterspec.Spec) { s.Nodes[slot] = l.newVM(slot + "2").bootDaemon().addressAt(0) })
	}
	l.writeFile("production/cluster.yaml", "# Ask Alice first.\n"+l.readFile("production/cluster.yaml"))
	l.wantOutput(2, "Add your newest snapshot", restoreOf("")+asAlice)
	l.syncFolder("production", "laptop")

	// Bob's clone has no shares and no join key. It is Bob who finishes.
	onLaptop := strings.Replace(restoreOf("monday.zip"), "@production", "@laptop", 1)
	l.mustMatch(l.wantOutput(4, "1 of 2 shares", restoreOf("monday.zip")+asAlice), `(has no node at .*`+l.vms["b"].addressAt(100)+`.* Guest images)`)
	l.wantOutput(4, "Nothing was signed", onLaptop+" --share-key @bob-share.key")
	ask := strings.TrimSuffix(restoreOf("monday.zip"), " --yes") + asAlice
	l.wantOutput(1, "nothing was signed", ask)
	l.stdin = "yes\n"
	l.mustMatch(l.wantOutput(4, "1 of 2 operators have signed", ask), `(LOSS +assumed)`)
	out := l.wantOutput(0, "3 nodes vote", onLaptop+asBob)
	l.mustMatch(out, `(claviger repair --journal \S+bob.key.journal --cluster \S+laptop/cluster.json)`)
	l.syncFolder("laptop", "production")

	l.wantRestarts("")
	l.wantKey(key)
	l.wantNoPlan("")
	l.mustMatch(l.readFile("production/cluster.yaml"), `(?s)(# Ask Alice first.*min_epoch: 2)`)
	l.mustMatch(l.vms["a2"].readFile("node.yaml"), `(min_epoch: 2)`)
	l.wantOutput(1, "has a quorum", onLaptop+asBob)
}

func TestRestoreFromDisksLosesNothing(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	l.wantOutput(0, "", "cluster snapshot @production @monday.zip")
	key := l.deriveKey()
	l.stopAsPlanned("a", "b", "c")
	for _, slot := range []string{"a", "b", "c"} {
		l.vms[slot].Stop()
	}
	l.vms["a"].bootDaemon()
	l.vms["b"].bootDaemon()
	l.wantOutput(1, "--without c", restoreOf("")+asAlice+" --timeout 5s")
	l.vms["c"].bootDaemon()

	// The disks are newer than the snapshot, so naming it does no harm.
	l.wantOutput(4, "1 of 2 shares", restoreOf("monday.zip")+asAlice)
	l.wantOutput(4, "from the archive of node", restoreOf("monday.zip")+asBob)
	out := l.wantOutput(0, "", restoreOf("monday.zip")+asAlice+" --json")
	var result struct {
		State       string
		Epoch       uint64
		LostEntries bool `json:"lost_entries"`
	}
	must(t, json.Unmarshal([]byte(l.mustMatch(out, `(\{"state".*)`)), &result))
	if result.State != "restored" || result.Epoch != 2 || result.LostEntries {
		t.Errorf("result = %+v, want the state restored, epoch 2 and no lost entries", result)
	}
	l.wantRestarts("")
	l.wantKey(key)
	l.wantNoPlan("")
}

func TestRestoreFromASurvivorNeedsNoShares(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	l.keepVotesAtStop()
	key := l.deriveKey()
	for _, slot := range []string{"b", "a"} {
		l.vms[slot].eraseDisk()
		l.editSpec(func(s *clusterspec.Spec) { s.Nodes[slot] = l.newVM(slot + "2").bootDaemon().addressAt(0) })
	}
	out := l.wantOutput(4, "running, and will be stopped permanently: c", restoreOf("")+" --key @alice.key")
	l.mustMatch(out, `(LOSS +assumed, because the epoch did not end with a planned stop)`)
	l.wantOutput(0, "3 nodes vote", restoreOf("")+" --key @bob.key")
	l.wantRestarts("c")
	l.wantKey(key)
}

func TestRepeatedRestoreKeepsTheRootOfTheFirst(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	l.wantOutput(0, "", "cluster snapshot @production @monday.zip")
	restore := restoreOf("monday.zip") + asAlice + asBob
	l.replaceMachines("a")
	l.wantOutput(0, "RESTORED: the cluster is in epoch 2", restore)
	underSecondRoot := strings.Replace(derive, "--generation 1", "--generation 2", 1)
	key := l.mustMatch(l.wantOutput(0, "", underSecondRoot), `(?m)^key +([0-9a-f]{64})$`)

	// A clone of the folder lacks the wrapped roots of epoch 2.
	l.replaceMachines("a")
	l.syncFolder("production", "laptop")
	refusal := l.wantOutput(2, "--abandon-root 2", strings.Replace(restore, "@production", "@laptop", 1))
	l.mustMatch(refusal, `(?s)(all files roots-\*\.wrapped.*claviger cluster restore \S+ \S+monday.zip --again)`)

	l.mustMatch(l.wantOutput(0, "RESTORED: the cluster is in epoch 3", restore+" --again"), `(so the restore continues epoch 2)`)
	l.wantOutput(0, key, underSecondRoot)

	// The snapshot's own history can be chosen, and keeps the later roots too.
	l.replaceMachines("a")
	l.stdin = "no\n"
	source := l.mustMatch(l.wantOutput(1, "nothing was signed", strings.Replace(restore, " --yes", "", 1)), `( --source \w+)`)
	l.wantOutput(0, "RESTORED: the cluster is in epoch 4", restore+source)
	l.wantOutput(0, key, underSecondRoot)

	l.replaceMachines("a")
	l.syncFolder("production", "laptop")
	onLaptop := strings.Replace(restore, "@production", "@laptop", 1)
	l.mustMatch(l.wantOutput(2, "--abandon-root 4", onLaptop+" --abandon-root 2"), `(also gives up the roots of these earlier epochs: 2, 3\.)`)
	l.wantOutput(0, "RESTORED: the cluster is in epoch 5", onLaptop+" --abandon-root 4")
}

func TestSecondSignersJournalRevealsALoss(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	l.stopAsPlanned("a")
	rollBack := l.backUpDisks("a")
	l.syncFolder("production", "outdated")
	journal := l.readFile("alice.key.journal")
	l.vms["a"].bootDaemon()
	l.wantOutput(0, "RESTORED: the cluster is in epoch 2", restoreOf("")+asAlice+asBob)

	// The host replays the planned stop. Only Bob's records know of epoch 2.
	rollBack()
	must(t, os.RemoveAll(l.pathOf("production")))
	l.syncFolder("outdated", "production")
	l.writeFile("alice.key.journal", journal)
	must(t, os.Remove(l.pathOf("alice.key.epochs")))
	l.wantOutput(4, "1 of 2 shares", restoreOf("")+asBob)
	out := l.wantOutput(4, "1 of 2 operators", restoreOf("")+asAlice)
	if strings.Contains(out, "LOSS") {
		t.Fatal("Alice knows of the loss, so Bob's journal is not tested")
	}
	l.mustMatch(l.wantOutput(4, "must sign again", restoreOf("")+asBob+" --abandon-root 2"), `(LOSS +assumed, because (\S*bob.key.journal|epoch 2))`)
	l.mustMatch(l.wantOutput(0, "RESTORED: the cluster is in epoch 3", restoreOf("")+asAlice), `(claviger repair)`)
}

func TestSnapshotsThatARestoreRefuses(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	key := l.deriveKey()
	l.wantOutput(0, "", "cluster snapshot @production @monday.zip")
	whole := l.readFile("monday.zip")
	rehearse := func(file string) string {
		return "cluster restore @production @" + file + " --rehearse --share-key @alice-share.key --on " + l.vms["spare"].addressAt(0)
	}
	l.newVM("spare").bootDaemon()
	l.writeFile("cut.zip", whole[:len(whole)/2])
	l.writeFile("empty.zip", "")
	l.writeFile("monday.zip.age", "age-encryption.org/v1\n")
	l.wantOutput(1, "truncated or altered", rehearse("cut.zip"))
	l.wantOutput(1, "is empty", rehearse("empty.zip"))
	l.wantOutput(1, "undo that first", rehearse("monday.zip.age"))
	l.wantOutput(2, "does not exist", rehearse("sunday.zip"))
	l.wantOutput(1, "does not match --sha256", rehearse("monday.zip")+" --sha256 "+strings.Repeat("a", 64))
	l.wantOutput(2, "needs a spare machine", "cluster restore @production @monday.zip --rehearse --on a")

	must(t, os.Remove(l.pathOf("production/"+snapshot.RecordsFile)))
	sum := fmt.Sprintf("%x", sha256.Sum256([]byte(whole)))
	if out := l.wantOutput(2, "nothing shows that you have taken it", rehearse("monday.zip")); strings.Contains(out, sum[:16]) {
		t.Error("the refusal offers the hash of the file that it is to check")
	}
	l.wantOutput(4, "--rehearse --on", rehearse("monday.zip")+" --sha256 "+strings.ToUpper(sum))

	must(t, syscall.Mkfifo(l.pathOf("pipe"), 0o600))
	go func() { _ = os.WriteFile(l.pathOf("pipe"), []byte(whole), 0o600) }()
	l.wantOutput(0, "REHEARSED", strings.Replace(rehearse("pipe"), "alice", "bob", 1)+" --sha256 "+sum)
	if left, _ := filepath.Glob(l.pathOf("production/snapshots/.restore-*")); len(left) > 0 {
		t.Errorf("left behind: %q", left)
	}
	l.wantKey(key)
	l.wantNoPlan("")
}

func TestRestoreWithoutTheFolderAndTheJournals(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	key, id := l.deriveKey(), l.clusterID()
	l.wantOutput(0, "", "cluster snapshot @production @monday.zip")
	l.replaceMachines("a")
	for _, name := range []string{"production", "alice.key.journal", "bob.key.journal"} {
		must(t, os.RemoveAll(l.pathOf(name)))
	}
	restore := "cluster restore @production @monday.zip" + asAlice + asBob
	if out := l.wantOutput(2, "--cluster-id from your own records", restore); strings.Contains(out, id[:16]) {
		t.Error("the refusal offers the snapshot's cluster id")
	}
	l.mustMatch(l.wantOutput(1, "no share was returned", restore+" --cluster-id "+id), `(nothing has confirmed)`)
	l.wantOutput(2, "--cluster-id from your own records", restore+" --yes")
	l.wantOutput(0, "RESTORED", restore+" --yes --cluster-id "+id)
	l.wantKey(key)
}

// The host overwrites an archive after the operators have copied it.
func TestLyingDiskDisplacesNoGoodCopy(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for name, change := range map[string]int{"longer": 100, "shorter": -100, "as long": 0} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newCluster(t, "a")
			l.deriveKey()
			records := l.mustMatch(l.wantOutput(0, "", "cluster status --json --cluster @production/cluster.json"), `"log_size":(\d+)`)
			a := l.vms["a"].bootDaemon()
			l.wantOutput(4, "1 of 2 shares", restoreOf("")+asAlice)
			segments, _ := filepath.Glob(a.disk + "/data/*/*.records")
			if len(segments) == 0 {
				t.Fatalf("%s has no archive segment to damage", a.disk)
			}
			for _, segment := range segments {
				info, err := os.Stat(segment)
				must(t, err)
				must(t, os.WriteFile(segment, []byte(strings.Repeat("x", int(info.Size())+change)), 0o600))
			}
			l.wantOutput(4, "epoch 1 after "+records+" transparency log records", restoreOf("")+asAlice+" --share-key @bob-share.key --again")
		})
	}
}

// restoreWithInterrupt restores one node, and interrupts the command at the request with this number. It reports whether there was such a request.
func restoreWithInterrupt(t *testing.T, number int64) bool {
	l := newCluster(t, "a")
	key := l.deriveKey()
	l.wantOutput(0, "", "cluster snapshot @production @monday.zip")
	l.replaceMachines("a")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var sent atomic.Int64
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{WroteRequest: func(httptrace.WroteRequestInfo) {
		if sent.Add(1) == number {
			cancel()
		}
	}})
	restore := restoreOf("monday.zip") + asAlice + asBob
	if code, out := l.tryCommand(ctx, restore); code != 0 {
		t.Logf("interrupted:\n%s", out)
		l.wantOutput(0, "RESTORED: the cluster is in epoch 2", restore)
	}
	l.wantKey(key)
	roots, _ := filepath.Glob(l.pathOf("production/collected/data/roots-2-*.wrapped"))
	if len(roots) != 1 || manageapi.Folder(l.pathOf("production")).Has("recovery/signed.json") {
		t.Errorf("the restore is not complete; the new roots are %q", roots)
	}
	return sent.Load() >= number
}

func TestRestoreIsInterruptedAtEachRequest(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	const concurrentRestores = 4 // a restore spends most of its time waiting
	var started atomic.Int64
	var restores sync.WaitGroup
	for range concurrentRestores {
		restores.Go(func() {
			for reached := true; reached; {
				number := started.Add(1)
				reached = false
				t.Run(fmt.Sprint(number), func(t *testing.T) { reached = restoreWithInterrupt(t, number) })
			}
		})
	}
	restores.Wait()
	if requests := started.Load() - concurrentRestores; requests < 30 {
		t.Errorf("only %d requests were interrupted, want at least 30", requests)
	}
}

// stopAsPlanned ends the epoch, and waits until these nodes have written their final checkpoints.
func (l *deployment) stopAsPlanned(slots ...string) {
	l.wantOutput(0, "", "cluster stop --cluster @production/cluster.json --key @alice.key --key @bob.key")
	for _, slot := range slots {
		l.waitUntil("the final checkpoint of "+slot, func() bool {
			names, _ := filepath.Glob(l.vms[slot].disk + "/data/final-*.json")
			return len(names) > 0
		})
	}
}
