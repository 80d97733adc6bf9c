package node

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/recovery"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/bolt"
	"github.com/claviger/claviger/raftstore/archive/file"
)

// A complete recovery of five crashed nodes. One archive is rolled back, and one belongs to a partitioned leader that kept
// writing. The report identifies both, the operators sign, and epoch 2 continues the newest history.
func TestRecovery(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newRecoverySite(t)
		l.bootstrapCluster("a", "b", "c", "d", "e")
		c := l.newAppClient(l.apiEndpoints()...)
		before, _ := l.keyOf(c, 0)
		l.awaitReplication()

		rolled := l.pickFollower()
		old := t.TempDir()
		copyDir(t, archiveDir(rolled), old+"/copy")
		l.keyOf(c, 0)
		forked := l.forkLeader()
		_, last := l.keyOf(l.newAppClient(l.endpointsBut(forked)...), 0)
		l.awaitReplicationExcept(forked)
		want := l.awaitLeader().replica.machine.View()

		dead := l.crashAll()
		copyDir(t, old+"/copy", archiveDir(rolled))
		r := l.recoveryFromDisks(dead)
		r.Receipts = []string{l.writeTempJSON("receipt.json", last.Receipt)}
		var report *RecoveryReport
		approve := r.Approve
		r.Approve = func(ctx context.Context, got *RecoveryReport, refused error) (*RecoveryApprovals, error) {
			report = got
			return approve(ctx, got, refused)
		}
		home := dead[slices.IndexFunc(dead, func(n *runningNode) bool { return n != rolled && n != forked })]
		start := time.Now()
		first := l.recoverOn(home.slot, r)
		l.awaitReady(first)
		t.Logf("five archives inspected, the epoch open and served after %v", time.Since(start).Round(time.Millisecond))

		showReport(t, report)
		if a := report.Archive(api.ID(rolled.ServerID())); a == nil || !strings.HasPrefix(a.Verdict, "behind") {
			t.Errorf("the archive that was rolled back: %+v, want the verdict \"behind\"", a)
		}
		if a := report.Archive(api.ID(forked.ServerID())); a == nil || !strings.HasPrefix(a.Verdict, "diverged") {
			t.Errorf("the archive of the leader that was cut off: %+v, want the verdict \"diverged\"", a)
		}
		got := first.replica.machine.View()
		if got.Epoch != 2 {
			t.Errorf("recovered epoch = %d, want 2", got.Epoch)
		}
		if got.Generation != 2 {
			t.Errorf("recovered generation = %d, want 2", got.Generation)
		}
		if got.NodePolicy != want.NodePolicy {
			t.Errorf("recovered node policy version = %d, want %d", got.NodePolicy, want.NodePolicy)
		}
		if got.Log.Size != want.Log.Size+1 {
			t.Errorf("recovered log has %d leaves, want %d", got.Log.Size, want.Log.Size+1)
		}
		if len(got.Members) != 5 {
			t.Errorf("%d recovered members, want 5", len(got.Members))
		}
		sameCollateral(t, l.launchEnclave("machine-a", nodeImage).Machine().Platform().FMSPC(), dead[0].replica.machine, first.replica.machine)

		// Other nodes join the new epoch on their old machines.
		for _, n := range dead {
			if n == home || n == rolled {
				continue
			}
			cfg := l.nodeConfig(n.slot, l.launchEnclave("machine-"+n.slot, nodeImage))
			cfg.MinEpoch = 2
			l.awaitReady(l.runNewNode(cfg))
		}
		again := l.newAppClient(l.apiEndpoints()...)
		if k, reply := l.keyOf(again, 1); !bytes.Equal(k, before) || reply.Epoch != 2 {
			t.Errorf("generation 1 in epoch %d: the same bytes %t, want the original key in epoch 2", reply.Epoch, bytes.Equal(k, before))
		}
		if k, reply := l.keyOf(again, 0); bytes.Equal(k, before) || reply.Version.Generation != 2 {
			t.Errorf("a new release: generation %d, want a new key of generation 2", reply.Version.Generation)
		}
		l.restartsInTheNewEpoch(t)
	})
}

// restartsInTheNewEpoch checks that a follower can crash and rejoin after the recovery.
func (l *recoverySite) restartsInTheNewEpoch(t *testing.T) {
	t.Helper()
	leader := l.awaitLeader()
	n := l.nodes[slices.IndexFunc(l.nodes, func(n *runningNode) bool { return n != leader })]
	n.Close()
	l.nodes = slices.DeleteFunc(l.nodes, func(m *runningNode) bool { return m == n })
	cfg := l.nodeConfig(n.slot, l.launchEnclave("machine-"+n.slot, nodeImage))
	cfg.MinEpoch = 2
	back := l.runNewNode(cfg)
	l.awaitReady(back)
	if back.replica.member.Load().Epoch != 2 || back.replica.secrets.Generation() != 2 {
		t.Errorf("back in epoch %d with generation %d, want 2 and 2", back.replica.member.Load().Epoch, back.replica.secrets.Generation())
	}
}

// sameCollateral checks that the recovered state has each of the old state's collateral sets for this FMSPC, or a newer one.
func sameCollateral(t *testing.T, fmspc [6]byte, old, now *state.Machine) {
	t.Helper()
	n := 0
	for _, tee := range []string{"sgx", "tdx"} {
		for _, ca := range []string{"platform", "processor"} {
			key := state.CollateralKey{TEE: tee, FMSPC: fmspc, CA: ca}
			if set, ok := old.Collateral(key); ok {
				n++
				if again, ok := now.Collateral(key); !ok || again.Version < set.Version || again.Meta.Oldest() < set.Meta.Oldest() {
					t.Errorf("collateral %v: version %d, was %d, want it no older than before", key, again.Version, set.Version)
				}
			}
		}
	}
	if n == 0 {
		t.Error("the old epoch had no collateral")
	}
}

func (l *recoverySite) pickFollower() *runningNode {
	leader := l.awaitLeader()
	return l.nodes[slices.IndexFunc(l.nodes, func(n *runningNode) bool { return n != leader })]
}

func (l *recoverySite) endpointsBut(out *runningNode) (list []string) {
	for _, n := range l.nodes {
		if n != out {
			list = append(list, n.APIAddr())
		}
	}
	return list
}

// forkLeader partitions the leader, and makes it append an entry that it cannot commit. It returns that node once the others have elected a
// new leader.
func (l *recoverySite) forkLeader() *runningNode {
	l.t.Helper()
	leader := l.awaitLeader()
	l.net.isolateNodes(leader)
	ctx, cancel := context.WithTimeout(l.t.Context(), 5*time.Second)
	defer cancel()
	at := leader.replica.store.Load().AppliedIndex()
	raw, err := state.Encode(&state.RaiseLevel{Epoch: 1, Level: state.KnownLevel()}) // rejected, wherever it is applied
	if err != nil {
		l.t.Fatal(err)
	}
	if _, _, err := leader.replica.store.Load().Propose(ctx, raw); err == nil {
		l.t.Fatal("a leader alone committed")
	}
	if leader.replica.store.Load().AppliedIndex() != at {
		l.t.Fatal("a leader alone applied")
	}
	waitUntil(l.t, "another leader", func() bool {
		for _, n := range l.nodes {
			if n != leader && n.IsLeader() && n.replica.store.Load().SafeRead(l.t.Context()) == nil {
				return true
			}
		}
		return false
	})
	return leader
}

func (l *recoverySite) awaitReplicationExcept(out *runningNode) {
	l.t.Helper()
	all := l.nodes
	l.nodes = slices.DeleteFunc(slices.Clone(all), func(n *runningNode) bool { return n == out })
	l.awaitReplication()
	l.nodes = all
}

// In a planned stop, every node signs a final checkpoint. With those, the operators can declare all servers stopped, and need
// accept no loss.
func TestPlannedStop(t *testing.T) {
	t.Parallel()
	inFakeTime(t, testPlannedStop)
}

func testPlannedStop(t *testing.T) {
	l := newRecoverySite(t)
	l.bootstrapCluster("a", "b", "c")
	c := l.newAppClient(l.apiEndpoints()...)
	before, _ := l.keyOf(c, 0)
	l.endEpoch()
	finals := l.awaitFinals()
	ctx, cancel := context.WithTimeout(t.Context(), slow*3*time.Second)
	defer cancel()
	if _, _, err := c.Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}); err == nil {
		t.Error("a key after the end of the epoch")
	}
	dead := l.crashAll()

	// A server cannot be declared stopped without its checkpoint.
	stopped := func(_ *RecoveryReport, s *api.RecoveryStatement) {
		for i := range s.Old {
			s.Old[i].Fate = api.FateStopped
		}
	}
	r := l.recoveryFromDisks(dead)
	r.Finals, r.Approve = finals[1:], l.approveNewest(stopped)
	if err := l.refusedRecovery("a", r); !errors.Is(err, ErrRecovery) || !strings.Contains(err.Error(), "final checkpoint is missing") {
		t.Errorf("stopped without proof: %v, want ErrRecovery with %q", err, "final checkpoint is missing")
	}
	// An archive that contradicts a final checkpoint is refused.
	for say, change := range map[string]func(*api.FinalCheckpoint){
		"had applied entry":                   func(f *api.FinalCheckpoint) { f.Applied++ },
		"different entries than this history": func(f *api.FinalCheckpoint) { f.Chain[0] ^= 1 },
		"log does not match":                  func(f *api.FinalCheckpoint) { f.LogRoot[0] ^= 1 },
	} {
		r = l.recoveryFromDisks(dead)
		r.Finals, r.Approve = []string{l.finalOf(dead[0], change)}, l.approveNewest(nil)
		if err := l.refusedRecovery("a", r); !errors.Is(err, recovery.ErrBelow) || !strings.Contains(err.Error(), say) {
			t.Errorf("%s: %v, want ErrBelow with %q", say, err, say)
		}
	}
	r = l.recoveryFromDisks(dead)
	r.Finals, r.Approve = finals, l.approveNewest(stopped)
	first := l.recoverOn("a", r)
	l.awaitReady(first)
	if v := first.replica.machine.View(); v.Epoch != 2 || v.Ended {
		t.Errorf("epoch %d, ended %t, want a running epoch 2", v.Epoch, v.Ended)
	}
	if k, _ := l.keyOf(l.newAppClient(first.APIAddr()), 1); !bytes.Equal(k, before) {
		t.Error("another key after the stop")
	}
}

// endEpoch has the operators end the epoch.
func (l *recoverySite) endEpoch() {
	l.t.Helper()
	leader := l.awaitLeader()
	v := leader.replica.machine.View()
	raw, err := api.NewAdmin(v.ClusterID, v.Epoch, v.Sequence+1, &api.Stop{})
	if err != nil {
		l.t.Fatal(err)
	}
	if _, err := leader.replica.propose(l.t.Context(), &state.Operate{Statement: raw, Approvals: api.Approve(raw, l.keys[:2]...)}); err != nil {
		l.t.Fatal(err)
	}
}

// awaitFinals waits until every node has written its final checkpoint.
func (l *recoverySite) awaitFinals() (files []string) {
	l.t.Helper()
	for _, n := range l.nodes {
		name := filepath.Join(n.cfg.DataDir, FinalFile(api.ID(n.ServerID())))
		waitUntil(l.t, "the final checkpoint of "+n.slot, func() bool {
			_, err := os.Stat(name)
			return err == nil
		})
		files = append(files, name)
	}
	return files
}

// A new machine can recover the cluster in a crashed node's slot, because the operators sign for that specific boot. A machine that already
// has a slot cannot take a new one.
func TestRecoveryOnAnotherMachine(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		c := loseCluster(t)
		cfg := c.recoverConfig("new", c.recoveryFromDisks(c.dead))
		cfg.TEE = c.launchEnclave("machine-b", nodeImage)
		if err := c.runRefusedNode(cfg); !errors.Is(err, ErrRecovery) || !strings.Contains(err.Error(), "this machine has slot b") {
			t.Errorf("a second slot for a machine: %v, want ErrRecovery with %q", err, "this machine has slot b")
		}
		tee := c.launchEnclave("machine-new", nodeImage)
		cfg = c.recoverConfig("a", c.recoveryFromDisks(c.dead))
		cfg.TEE = tee
		first := c.runNewNode(cfg)
		c.awaitReady(first)
		for _, m := range first.replica.machine.View().Members {
			if m.Slot == "a" && (m.PlatformID != tee.Machine().PlatformID() || m.Incarnation != 2 || m.ServerID != [32]byte(first.ServerID())) {
				t.Errorf("slot a: incarnation %d of %x, want incarnation 2 on the new machine", m.Incarnation, m.PlatformID)
			}
		}
		// The others come back to slots of their own, without tickets.
		c.awaitReady(c.runNewNode(c.nodeConfig("b", c.launchEnclave("machine-b", nodeImage))))
	})
}

// The node policy outlives the epoch: code that the operators have expelled does
// not come back by way of a recovery, though the manifest still names it.
func TestRecoveryKeepsTheNodePolicy(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newRecoverySite(t)
		l.bootstrapCluster("a")
		l.keyOf(l.newAppClient(l.apiEndpoints()...), 0)
		newer := nodeImage
		newer.Version = "2"
		leader := l.awaitLeader()
		v := leader.replica.machine.View()
		raw, err := api.NewAdmin(v.ClusterID, v.Epoch, v.Sequence+1, &api.NodePolicyChange{Parent: 1, Constraints: []string{newer.Constraint()}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := leader.replica.propose(t.Context(), &state.Operate{Statement: raw, Approvals: api.Approve(raw, l.keys[:2]...)}); err != nil {
			t.Fatal(err)
		}
		dead := l.crashAll()
		if err := l.refusedRecovery("a", l.recoveryFromDisks(dead)); !errors.Is(err, ErrNodePolicy) || !strings.Contains(err.Error(), "version 2") {
			t.Errorf("expelled code recovers the cluster: %v, want ErrNodePolicy with %q", err, "version 2")
		}
		r := l.recoveryFromDisks(dead)
		r.MinNodePolicy = 2
		r.Shares = func(_ context.Context, q *RecoveryRequest, refused error) ([]SealedShare, error) {
			verifier, err := attest.NewVerifier(attest.Config{Root: l.world.Root()})
			if err != nil || refused != nil {
				return nil, errors.Join(err, refused)
			}
			if _, err := q.Verify(Judge{Verifier: verifier, Now: l.now()}); !errors.Is(err, ErrNodePolicy) {
				t.Errorf("by the manifest's policy: %v, want ErrNodePolicy", err)
			}
			if _, err := q.Verify(Judge{Verifier: verifier, Constraints: []string{newer.Constraint()}, Now: l.now()}); err != nil {
				return nil, err
			}
			return sealShares(q, l.shares[1:]...)
		}
		cfg := l.recoverConfig("a", r)
		cfg.TEE = l.launchEnclave("machine-a", newer)
		first := l.runNewNode(cfg)
		l.awaitReady(first)
		if v := first.replica.machine.View(); v.NodePolicy != 2 || v.Epoch != 2 || len(v.NodePolicyText) != 1 || v.NodePolicyText[0] != newer.Constraint() {
			t.Errorf("node policy version %d: %q, want version 2 with only the newer build", v.NodePolicy, v.NodePolicyText)
		}
		// The manifest names only the old build. A joiner of the newer build is still admitted, under the policy signed in epoch 1.
		joiner := l.nodeConfig("b", l.launchEnclave("machine-b", newer))
		joiner.MinEpoch = 2
		l.awaitReady(l.runNewNode(joiner))
		if err := l.runRefusedNode(l.nodeConfig("c", l.launchEnclave("machine-c", nodeImage))); !errors.Is(err, ErrNodePolicy) && !strings.Contains(err.Error(), "node policy") {
			t.Errorf("expelled code joins the new epoch: %v, want a refusal by the node policy", err)
		}
	})
}

// A recovery also reads bolt archives, which simulated nodes use.
func TestRecoveryFromBolt(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newRecoverySite(t)
		l.archive = func(dir string, id raftstore.ServerID) (raftstore.Archive, error) { return bolt.Create(dir, id) }
		l.bootstrapCluster("a", "b")
		before, _ := l.keyOf(l.newAppClient(l.apiEndpoints()...), 0)
		l.awaitReplication()
		dead := l.crashAll()
		r := l.recoveryFromDisks(dead)
		r.Records = bolt.Records
		first := l.recoverOn("b", r)
		l.awaitReady(first)
		if again, _ := l.keyOf(l.newAppClient(first.APIAddr()), 1); string(again) != string(before) {
			t.Error("the recovered cluster releases a different key, want the original one")
		}
	})
}

// shortArchive fails after some records; those before it are on disk.
type shortArchive struct {
	raftstore.Archive
	left int
}

func (a *shortArchive) Append(record []byte) error {
	if a.left--; a.left < 0 {
		return errors.New("the disk is gone")
	}
	return a.Archive.Append(record)
}

// The host interrupts a recovery at each record of its new log. The next recovery reads what was written, and still yields the
// old keys. It continues the interrupted epoch if its state is complete. Otherwise its report names the loss of that epoch.
func TestRecoveryThatEndsAtAnyRecord(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newRecoverySite(t)
	l.bootstrapCluster("a", "b", "c")
	want, _ := l.keyOf(l.newAppClient(l.apiEndpoints()...), 1)
	l.awaitReplication()
	dead := l.crashAll()
	// whole counts the interrupted epochs whose state was complete. uncommitted counts those of them that had not yet committed the id of
	// their new root.
	whole, uncommitted := 0, 0
	// A sweep lets the disk fail one record later in each round, until the recovery succeeds. Each round uses two epochs: one is interrupted,
	// and the next recovers from that. The number of records varies under load, so a sweep can miss the uncommitted case. Up to four sweeps
	// run until it has occurred.
	for epoch, records, sweeps := uint64(2), 1, 0; sweeps == 0 || (sweeps < 4 && (uncommitted == 0 || records > 1)); epoch, records = epoch+2, records+1 {
		opened := false
		r := l.recoveryFromDisks(dead)
		r.Approve = l.approveNewest(func(_ *RecoveryReport, s *api.RecoveryStatement) { s.Epoch = epoch })
		cfg := l.recoverConfig("a", r)
		cfg.Archive = func(dir string, id raftstore.ServerID) (raftstore.Archive, error) {
			a, err := file.Create(dir, id)
			return &shortArchive{a, records}, err
		}
		begun := l.runNewNode(cfg)
		select {
		case <-begun.done:
		case <-begun.Ready():
			opened = true
		}
		begun.Close()

		wrapped, err := filepath.Glob(filepath.Join(cfg.DataDir, WrappedPattern))
		if err != nil || len(wrapped) != 1 {
			t.Fatalf("%d records: %v, %v, want one file of wrapped roots", records, wrapped, err)
		}
		r = l.recoveryFromDisks(dead)
		r.Archives, r.Wrapped = append(r.Archives, archiveDir(begun)), append(r.Wrapped, wrapped...)
		r.Approve = func(_ context.Context, report *RecoveryReport, refused error) (*RecoveryApprovals, error) {
			s, a := l.statementForNewest(report), report.Archive(report.Newest)
			s.Epoch, s.Accept = epoch+1, api.AcceptSentence(false, true)
			if a.Epoch == epoch {
				whole++
			}
			if a.Epoch == epoch && len(a.IDs) < 2 {
				uncommitted++
			}
			if refused != nil || (a.Epoch == epoch) != (a.Leaves == "") || a.Generation != 2 {
				t.Errorf("%d records: refused with %v, the newest is of epoch %d, generation %d, and leaves %q, want no refusal, generation 2, and a loss only if the interrupted epoch is unusable", records, refused, a.Epoch, a.Generation, a.Leaves)
				return nil, errors.Join(errOperator, refused)
			}
			return l.signRecovery(s, l.keys[:2]...)
		}
		n := l.recoverOn("b", r)
		l.awaitReady(n)
		v := n.replica.machine.View()
		if k, _ := l.keyOf(l.newAppClient(n.APIAddr()), 1); !bytes.Equal(k, want) || v.Epoch != epoch+1 || v.Generation != 3 || len(v.GenerationIDs) != 3 {
			t.Errorf("%d records: epoch %d, generation %d with %d ids, the same key: %t, want epoch %d, generation 3 with 3 ids, and the same key", records, v.Epoch, v.Generation, len(v.GenerationIDs), bytes.Equal(k, want), epoch+1)
		}
		l.crashAll()
		if opened {
			records, sweeps = 0, sweeps+1
		}
	}
	if whole == 0 || uncommitted == 0 {
		t.Errorf("%d epochs ended with a whole state, %d of them before their root was committed to, want at least one of each", whole, uncommitted)
	}
}
