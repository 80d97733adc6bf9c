package raftstore

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// The leader and the followers sync in parallel, so a commit takes the time of one sync.
func TestDisksWorkAtTheSameTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		var disks []*memArchive
		for _, name := range []string{"a", "b", "c"} {
			disks = append(disks, &memArchive{})
			net.archives[name] = disks[len(disks)-1]
		}
		nodes := net.startCluster(t, "a", "b", "c")
		mustPropose(t, nodes[0], "warm")
		time.Sleep(time.Second)
		const pause = 10 * time.Millisecond
		for _, d := range disks {
			d.delaySyncs(pause)
		}
		for _, e := range numberedEntries("x", 20) {
			start := time.Now()
			mustPropose(t, nodes[0], e)
			if took := time.Since(start); took != pause {
				t.Errorf("a commit took %v on disks of %v", took, pause)
			}
		}
	})
}

// onDisk reports whether an entry with these bytes is in the archive, and durable there.
func onDisk(t *testing.T, n *testNode, a *memArchive, entry string) bool {
	t.Helper()
	a.mu.Lock()
	sealed := slices.Clone(a.records[:a.synced])
	a.mu.Unlock()
	o, err := NewOpener(n.key, Chain{ClusterID: [32]byte{1}, Epoch: 1, Server: n.id})
	if err != nil {
		t.Fatal(err)
	}
	for _, raw := range sealed {
		r, err := o.Open(raw)
		if err != nil {
			t.Fatal(err)
		}
		if r.Kind == RecordLog && string(r.Data) == entry {
			return true
		}
	}
	return false
}

// An entry that is durable on both followers but not on the leader is neither acknowledged nor applied. If the leader's disk
// then fails, the outcome is unknown.
func TestNothingIsCommittedBeforeTheLeadersDisk(t *testing.T) {
	t.Parallel()
	for _, fails := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			net, disk := newTestNet(), &memArchive{}
			net.archives["a"] = disk
			nodes := net.startCluster(t, "a", "b", "c")
			a, others := nodes[0], nodes[1:]
			mustPropose(t, a, "warm")
			time.Sleep(time.Second)
			answer := disk.blockSyncs()
			done := startSubmit(t.Context(), a, "x")
			expectUnanswered(t, done, "the leader's disk does not have the entry")
			for _, n := range others {
				if !onDisk(t, n, n.archive, "x") {
					t.Error("a follower has waited for the leader's disk")
				}
			}
			time.Sleep(a.cfg.Timeouts.Disk / 2)
			expectUnanswered(t, done, "the leader's disk does not have the entry")
			for _, n := range nodes {
				if slices.Contains(n.machine.appliedEntries(), "x") {
					t.Error("an entry was applied that the leader may lose")
				}
			}
			if fails {
				disk.breakDisk()
			}
			answer()
			got := <-done
			if !fails {
				if got.err != nil {
					t.Error(got.err)
				}
				return
			}
			if !errors.Is(got.err, ErrOutcomeUnknown) {
				t.Errorf("its disk has failed: %+v; want ErrOutcomeUnknown", got)
			}
			<-a.Done()
			if _, ok := errors.AsType[*ArchiveError](a.Err()); !ok {
				t.Errorf("the store stopped because of %v", a.Err())
			}
			mustPropose(t, leaderOf(t, others...), "after")
		})
	}
}

// A sole voter commits alone, so it must sync an entry before a nonvoter learns of it.
func TestOnlyVoterWaitsForItsDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		net, disk := newTestNet(), &memArchive{}
		net.archives["a"] = disk
		a, b := net.startCluster(t, "a")[0], net.startNode(t, "b")
		_, prev := a.Members()
		if _, err := a.AddNonvoter(t.Context(), b.id, b.addr, prev); err != nil {
			t.Fatal(err)
		}
		mustPropose(t, a, "warm")
		eventually(t, "the nonvoter follows", func() bool { return len(b.machine.appliedEntries()) == 1 })
		answer := disk.blockSyncs()
		done := startSubmit(t.Context(), a, "x")
		time.Sleep(time.Second)
		expectUnanswered(t, done, "the only disk that counts does not have the entry")
		if len(b.machine.appliedEntries()) != 1 || a.logs.lastIndexLocked() != a.raft.CommitIndex() {
			t.Error("the entry is known before it is on a disk")
		}
		answer()
		if got := <-done; got.err != nil {
			t.Error(got.err)
		}
	})
}

// The next leader sends an entry that the former leader has only in memory. The acknowledgement waits until the entry is
// durable.
func TestFormerLeaderAcknowledgesOnlyDurableEntries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		net, disk := newTestNet(), &memArchive{}
		net.archives["a"] = disk
		a := net.startCluster(t, "a", "b", "c")[0]
		mustPropose(t, a, "warm")
		time.Sleep(time.Second)
		release := disk.blockSyncs()
		done := startSubmit(t.Context(), a, "x")
		expectUnanswered(t, done, "the leader's disk does not have the entry")
		var before, x raft.Log
		last := a.logs.lastIndexLocked()
		if err := errors.Join(a.logs.GetLog(last-1, &before), a.logs.GetLog(last, &x)); err != nil || string(x.Data) != "x" {
			t.Fatalf("%q is the last entry: %v", x.Data, err)
		}
		next := ServerID{9}
		c := dialAs(a, next)
		defer c.Close()
		answer := make(chan error, 1)
		go func() {
			ft, reply, err := c.sendFrame(t, frameAppend, mustMarshal(t, &wireAppend{Header: makeHeader(next, "next:1"), Term: a.Term() + 1,
				PrevIndex: before.Index, PrevTerm: before.Term, Entries: []wireEntry{{Index: x.Index, Term: x.Term, Type: uint8(x.Type), Data: x.Data}}}))
			var rep wireReply
			if err == nil && (ft != frameReply || decodeCBOR(reply, &rep) != nil || !rep.OK) {
				err = errors.New("it does not have the entry")
			}
			answer <- err
		}()
		time.Sleep(a.cfg.Timeouts.Disk / 2)
		expectPending(t, answer, "the entry is in memory alone")
		release()
		if err := <-answer; err != nil {
			t.Error(err)
		}
		if !onDisk(t, a, disk, "x") {
			t.Error("it was acknowledged and is not on the disk")
		}
		<-done
	})
}
