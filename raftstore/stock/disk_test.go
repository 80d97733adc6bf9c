package stock

import (
	"encoding/json"
	"errors"
	"hash/crc64"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/claviger/claviger/internal/testing/faulttest"
)

// restartFollowerOnDisk commits a write on a and b while c is isolated. It then restarts b on the given disk and isolates a. It
// returns the new leader of b and c, and all three servers.
func restartFollowerOnDisk(t *testing.T, disk func(n *stockNet, b *stockNode) string) (lead *stockNode, all []*stockNode) {
	n, a, b, c := startThreeNodes(t)
	synctest.Wait()
	before := disk(n, b)
	n.setPartitions([]*stockNode{a, b}, []*stockNode{c})
	n.mustWrite(a, "acknowledged")
	b.stop()
	b = n.startNode(b.addr, before, stockOptions{})
	n.setPartitions([]*stockNode{a}, []*stockNode{b, c})
	lead = n.awaitLeader(b, c)
	n.mustWrite(lead, "another")
	n.setPartitions([]*stockNode{a, b, c})
	n.awaitApplied("another", b, c)
	eventually(t, "the old leader follows", func() bool { return slices.Contains(a.loggedCommands(), "another") })
	return lead, []*stockNode{a, b, c}
}

// expectLost fails the test unless an acknowledged entry is in no log any more.
func expectLost(t *testing.T, entry string, nodes ...*stockNode) {
	t.Helper()
	for _, s := range nodes {
		if slices.Contains(s.loggedCommands(), entry) {
			t.Fatalf("the attack does not work any more: %s still holds %q", s.addr, entry)
		}
	}
}

// The attack: a follower restarts on a copy of its disk from before a write that it acknowledged. Together with the server that missed
// the write, it elects a leader that overwrites it.
func TestStockOldDisk(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		_, all := restartFollowerOnDisk(t, (*stockNet).copyDisk)
		expectLost(t, "acknowledged", all...)
		faulttest.Outcome(t, "an acknowledged write is lost")
	})
}

// The attack of TestStockOldDisk, with an empty disk instead of an outdated one.
func TestStockWipedNode(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		_, all := restartFollowerOnDisk(t, func(n *stockNet, _ *stockNode) string { return n.t.TempDir() })
		expectLost(t, "acknowledged", all...)
		faulttest.Outcome(t, "the empty server votes for any candidate; an acknowledged write is lost")
	})
}

// The attack: a copy of a follower's disk is started beside it, in another part of the network.
func TestStockClone(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n, a, b, c := startThreeNodes(t)
		synctest.Wait()
		dir := n.copyDisk(b)
		n.setPartitions([]*stockNode{a, b}, []*stockNode{c})
		clone := n.startNode(b.addr, dir, stockOptions{})
		n.setPartitions([]*stockNode{a, b}, []*stockNode{c, clone})
		second := n.awaitLeader(c, clone)
		n.mustWrite(second, "right")
		n.mustWrite(a, "left")
		n.mustWrite(second, "right again")
		if a.State() != raft.Leader || second.State() != raft.Leader || slices.Contains(a.machine.appliedEntries(), "right") || slices.Contains(second.machine.appliedEntries(), "left") {
			t.Fatal("the attack does not work any more: the cluster did not fork")
		}
		faulttest.Outcome(t, "two leaders at once, each with a majority, acknowledge different writes")
	})
}

// restartAfterTampering writes "one", "two" and "three" to a single server, stops it, and lets work edit its disk. It returns
// the entries that the server has after a restart.
func restartAfterTampering(t *testing.T, opt stockOptions, work func(dir string, n *stockNet)) []string {
	t.Helper()
	n := newStockNet(t)
	s := n.startCluster(map[raft.ServerAddress]stockOptions{"a:1": opt}, "a:1")[0]
	for _, e := range []string{"one", "two", "three"} {
		n.mustWrite(s, e)
	}
	dir := s.dir
	if opt.trailing != 0 {
		if err := s.Raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
	}
	s.stop()
	work(dir, n)
	again := n.startNode("a:1", dir, stockOptions{trailing: opt.trailing})
	n.awaitLeader(again)
	n.mustWrite(again, "served")
	list := again.machine.appliedEntries()
	return list[:len(list)-1]
}

// attackStoredLog lets work edit a stopped server's log of "one", "two" and "three", and checks that the restarted server has the entries
// want. words is the attack's outcome as DESIGN.md states it.
func attackStoredLog(t *testing.T, want []string, words string, work func(t *testing.T, n *stockNet, log *raftboltdb.BoltStore)) {
	runAttack(t, func(t *testing.T) {
		got := restartAfterTampering(t, stockOptions{}, func(dir string, n *stockNet) {
			store, err := raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db"))
			if err != nil {
				t.Fatal(err)
			}
			defer store.Close()
			work(t, n, store)
		})
		if !slices.Equal(got, want) {
			t.Fatalf("the attack does not work any more: %q", got)
		}
		faulttest.Outcome(t, words)
	})
}

func entryAt(t *testing.T, store *raftboltdb.BoltStore, data string) raft.Log {
	t.Helper()
	last, _ := store.LastIndex()
	for i := uint64(1); i <= last; i++ {
		var l raft.Log
		if err := store.GetLog(i, &l); err == nil && string(l.Data) == data {
			return l
		}
	}
	t.Fatalf("no entry %q", data)
	return raft.Log{}
}

func TestStockTruncatedDisk(t *testing.T) {
	attackStoredLog(t, []string{"one", "two"}, "accepted: served on without the last write", func(t *testing.T, _ *stockNet, log *raftboltdb.BoltStore) {
		l := entryAt(t, log, "three")
		if err := log.DeleteRange(l.Index, l.Index); err != nil {
			t.Fatal(err)
		}
	})
}

func TestStockReorderedDisk(t *testing.T) {
	attackStoredLog(t, []string{"two", "one", "three"}, "accepted: applied in the order of the host", func(t *testing.T, _ *stockNet, log *raftboltdb.BoltStore) {
		one, two := entryAt(t, log, "one"), entryAt(t, log, "two")
		one.Data, two.Data = two.Data, one.Data
		if err := log.StoreLogs([]*raft.Log{&one, &two}); err != nil {
			t.Fatal(err)
		}
	})
}

func TestStockMixedDisk(t *testing.T) {
	want := []string{"one", "of another cluster", "three"}
	attackStoredLog(t, want, "accepted: an entry of another cluster is applied", func(t *testing.T, n *stockNet, log *raftboltdb.BoltStore) {
		other := n.startCluster(nil, "x:1")[0]
		n.mustWrite(other, "of another cluster")
		foreign, two := other.indexOf("of another cluster"), entryAt(t, log, "two")
		if two.Term != foreign.Term {
			t.Fatalf("terms %d and %d", two.Term, foreign.Term)
		}
		foreign.Index = two.Index
		if err := log.StoreLog(&foreign); err != nil {
			t.Fatal(err)
		}
	})
}

// The attack: the host restarts follower b on a copy of the leader's disk. b adopts the leader's vote and an entry that it never
// received, and takes part in the cluster as usual.
func TestStockSwappedDisk(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n := newStockNet(t)
		nodes := n.startCluster(nil, "a:1", "b:1", "c:1")
		a := n.awaitLeader(nodes...)
		rest := nodesExcept(nodes, a)
		b, c := rest[0], rest[1]
		n.setPartitions([]*stockNode{a, c}, []*stockNode{b})
		n.mustWrite(a, "only on a and c")
		synctest.Wait()
		dir := n.copyDisk(a)
		b.stop()
		b = n.startNode(b.addr, dir, stockOptions{})
		vote, err := b.store.Get([]byte("LastVoteCand"))
		if err != nil || string(vote) != string(a.addr) || !slices.Contains(b.loggedCommands(), "only on a and c") {
			t.Fatalf("the attack does not work any more: vote %q, %v, log %q", vote, err, b.loggedCommands())
		}
		n.setPartitions([]*stockNode{a}, []*stockNode{b, c})
		n.mustWrite(n.awaitLeader(b, c), "served")
		faulttest.Outcome(t, "accepted: a server takes another's log and vote for its own")
	})
}

// The attack: the host changes "one" to "won" in a stored snapshot, and recomputes its checksum. The server restores the forged state.
func TestStockEditedSnapshot(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		got := restartAfterTampering(t, stockOptions{trailing: 1}, func(dir string, _ *stockNet) {
			states, err := filepath.Glob(filepath.Join(dir, "snapshots", "*", "state.bin"))
			if err != nil || len(states) != 1 {
				t.Fatalf("snapshot files = %q, %v; want one", states, err)
			}
			state, err := os.ReadFile(states[0])
			if err != nil {
				t.Fatal(err)
			}
			forged := slices.Clone(state)
			copy(forged[len(`["`):], "won")
			crc := crc64.New(crc64.MakeTable(crc64.ECMA))
			crc.Write(forged)
			path := filepath.Join(filepath.Dir(states[0]), "meta.json")
			var meta map[string]any
			if raw, err := os.ReadFile(path); err != nil || json.Unmarshal(raw, &meta) != nil {
				t.Fatalf("meta.json is unreadable or is not JSON (read error: %v)", err)
			}
			meta["CRC"] = crc.Sum(nil)
			raw, err := json.Marshal(meta)
			if err := errors.Join(err, os.WriteFile(path, raw, 0o600), os.WriteFile(states[0], forged, 0o600)); err != nil {
				t.Fatal(err)
			}
		})
		if !slices.Equal(got, []string{"won", "two", "three"}) {
			t.Fatalf("the attack does not work any more: %q", got)
		}
		faulttest.Outcome(t, "accepted: the checksum is recomputed with the edit")
	})
}

// The attack: the host hides a live majority behind a partition until the operators believe that it is lost and recover
// from what is left.
func TestStockOldMajority(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n, a, b, c := startThreeNodes(t)
		n.setPartitions([]*stockNode{a, b}, []*stockNode{c})
		c.stop()
		recoverCluster(t, n, c)
		c = n.startNode(c.addr, c.dir, stockOptions{})
		n.setPartitions([]*stockNode{a, b}, []*stockNode{c})
		n.awaitLeader(c)
		n.mustWrite(c, "after the recovery")
		n.mustWrite(a, "behind the partition")
		n.mustWrite(c, "more")
		if a.State() != raft.Leader || slices.Contains(c.machine.appliedEntries(), "behind the partition") || slices.Contains(a.machine.appliedEntries(), "more") {
			t.Fatal("the attack does not work any more: the cluster did not fork")
		}
		n.setPartitions([]*stockNode{a, b, c})
		faulttest.Outcome(t, "RecoverCluster: two leaders acknowledge different writes, and no client can tell")
	})
}

// recoverCluster is the documented procedure on the disk of a stopped server.
func recoverCluster(t *testing.T, n *stockNet, s *stockNode) {
	t.Helper()
	store, err := raftboltdb.NewBoltStore(filepath.Join(s.dir, "raft.db"))
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	snaps, err := raft.NewFileSnapshotStoreWithLogger(s.dir, 2, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger = s.id, hclog.NewNullLogger()
	dead := n.listenAt("recovery:1", "")
	defer dead.stop()
	if err := raft.RecoverCluster(conf, &stockMachine{}, store, store, snaps, dead.trans,
		raft.Configuration{Servers: []raft.Server{{ID: s.id, Address: s.addr}}}); err != nil {
		t.Fatal(err)
	}
}
