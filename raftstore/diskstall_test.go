package raftstore

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A leader whose disk hangs is replaced, although its heartbeats need no disk.
func TestLeaderWhoseDiskHangsIsReplaced(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		world, disk := newTestNet(), &memArchive{}
		world.archives["a"] = disk
		nodes := world.startCluster(t, "a", "b", "c")
		a, others := nodes[0], nodes[1:]
		answer := disk.blockSyncs()
		hangs := time.Now()
		waits := startSubmit(t.Context(), a, "with the disk")
		ctx, cancel := context.WithTimeout(t.Context(), 2*a.cfg.Timeouts.Disk)
		defer cancel()
		for {
			if _, _, err := others[0].Submit(ctx, []byte("without it")); err == nil {
				break
			}
			if ctx.Err() != nil {
				t.Fatal("nothing is committed while one disk of three hangs")
			}
			time.Sleep(10 * time.Millisecond)
		}
		if d := time.Since(hangs); d < a.cfg.Timeouts.Disk {
			t.Errorf("the leader fell silent after %v: a slow disk is no broken one", d)
		}
		next := leaderOf(t, others...)
		if !a.DiskHangs() || next.DiskHangs() {
			t.Errorf("the disk hangs: %t, and that of the next leader: %t", a.DiskHangs(), next.DiskHangs())
		}
		answer()
		<-waits
		mustPropose(t, next, "all of them")
		eventually(t, "the one with the disk follows", func() bool { return a.AppliedIndex() == next.AppliedIndex() })
	})
}

// A follower that hangs while it stores a new term never gets as far as an entry.
func TestDiskHangsAtAnElection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := newTestNet().startCluster(t, "a", "b", "c")
		a, b, c := nodes[0], nodes[1], nodes[2]
		eventually(t, "c has the whole log", func() bool { return c.AppliedIndex() == a.AppliedIndex() })
		defer c.archive.blockSyncs()()
		if _, err := b.trans.dispatchToRaft(&raft.TimeoutNowRequest{RPCHeader: a.trans.rpcHeader()}, nil); err != nil {
			t.Fatal(err)
		}
		time.Sleep(c.cfg.Timeouts.Disk + time.Second)
		if !c.DiskHangs() {
			t.Error("the stalled write of a term is not reported")
		}
	})
}

// A leader with a slow disk keeps its leadership.
func TestLeaderWhoseDiskIsSlowStays(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		world, disk := newTestNet(), &memArchive{}
		world.archives["a"] = disk
		a := world.startCluster(t, "a", "b", "c")[0]
		term := a.Term()
		disk.delaySyncs(a.cfg.Timeouts.Disk / 2)
		for range 5 {
			mustPropose(t, a, "slowly")
		}
		if now := a.Term(); now != term || !a.IsLeader() {
			t.Errorf("term %d has become %d, leads: %v", term, now, a.IsLeader())
		}
	})
}

// The entry that tests the new quorum is synced twice in a row, which takes longer than one request may.
func TestSlowDisksAllowAPromotion(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a, b := net.startCluster(t, "a")[0], net.startNode(t, "b")
		_, prev := a.Members()
		index, err := a.AddNonvoter(t.Context(), b.id, b.addr, prev)
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "b follows", func() bool { return b.AppliedIndex() >= index })
		a.archive.delaySyncs(1800 * time.Millisecond)
		b.archive.delaySyncs(300 * time.Millisecond)
		if _, err := a.AddVoter(t.Context(), b.id, b.addr, index); err != nil {
			t.Errorf("promote a node beside a slow disk: %v", err)
		}
	})
}
