package raftstore

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// fakeLeader lets a test act as the leader of n. The configuration has n, the leader and one more server.
type fakeLeader struct {
	t        *testing.T
	n        *testNode
	leaderID ServerID
	conf     []byte
}

func newFakeLeader(t *testing.T) *fakeLeader {
	p := &fakeLeader{t: t, n: newTestNet().startNode(t, "victim"), leaderID: ServerID{7}}
	servers := []raft.Server{{ID: p.n.id.raftID(), Address: raftAddress(p.n.id, p.n.addr)}}
	for _, id := range []ServerID{p.leaderID, {8}} {
		servers = append(servers, raft.Server{ID: id.raftID(), Address: raftAddress(id, "boss:1")})
	}
	p.conf = raft.EncodeConfiguration(raft.Configuration{Servers: servers})
	return p
}

// callAs sends a request as id through a channel of its own.
func (p *fakeLeader) callAs(id ServerID, ft frameType, v any, chunks ...[]byte) wireReply {
	p.t.Helper()
	c := dialAs(p.n, id)
	defer c.Close()
	return mustCall(p.t, c, ft, v, chunks...)
}

func (p *fakeLeader) sendAppend(w wireAppend) wireReply {
	p.t.Helper()
	w.Header = makeHeader(p.leaderID, "boss:1")
	return p.callAs(p.leaderID, frameAppend, &w)
}

// sendSnapshot sends a snapshot of the entries, which ends at index and term.
func (p *fakeLeader) sendSnapshot(leaderTerm, index, term uint64, entries ...string) wireReply {
	p.t.Helper()
	b := bytes.NewBuffer(snapshotHeader(index, [32]byte{byte(index)}))
	if _, err := listSnapshot(entries).WriteTo(b); err != nil {
		p.t.Fatal(err)
	}
	return p.callAs(p.leaderID, frameSnapshot, &wireSnapshot{Header: makeHeader(p.leaderID, "boss:1"), Term: leaderTerm, LastIndex: index,
		LastTerm: term, Config: p.conf, ConfigIndex: 1, Size: int64(b.Len())}, b.Bytes())
}

func makeCommands(from, term uint64, data ...string) []wireEntry {
	var out []wireEntry
	for i, d := range data {
		out = append(out, wireEntry{Index: from + uint64(i), Term: term, Data: []byte(d)})
	}
	return out
}

// The attack: the host delays a snapshot until the leader has resent it and later entries were acknowledged. The library would
// install it in the same term, and roll back entries that this server has promised to keep.
func TestLateSnapshotUndoesNothing(t *testing.T) {
	for _, committed := range []uint64{0, 8} {
		t.Run(fmt.Sprint("committed ", committed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newFakeLeader(t)
				if rep := p.sendSnapshot(3, 5, 2, "a", "b"); !rep.OK {
					t.Fatal("the first snapshot was refused")
				}
				if rep := p.sendAppend(wireAppend{Term: 3, PrevIndex: 5, PrevTerm: 2, Commit: committed, Entries: makeCommands(6, 3, "c", "d", "e")}); !rep.OK {
					t.Fatal("the entries were refused")
				}
				synctest.Wait()
				for _, index := range []uint64{5, 4, 6} { // all are already covered; indexes 4 and 5 have term 2, and index 6 has term 3
					if rep := p.sendSnapshot(3, index, 2+index/6, "a", "b"); !rep.OK || rep.Term != 3 {
						t.Fatalf("the snapshot of %d: %+v; what it holds is here", index, rep)
					}
				}
				for i := uint64(6); i <= 8; i++ {
					if !p.n.logs.hasEntry(i, 3) {
						t.Fatalf("the acknowledged entry %d is gone", i)
					}
				}
				if rep := p.sendAppend(wireAppend{Term: 3, PrevIndex: 8, PrevTerm: 3, Commit: 9, Entries: makeCommands(9, 3, "f")}); !rep.OK {
					t.Fatal("the log does not go on")
				}
				synctest.Wait()
				if got := p.n.machine.appliedEntries(); !slices.Equal(got, []string{"a", "b", "c", "d", "e", "f"}) {
					t.Fatalf("the machine has %q", got)
				}
				if rep := p.sendSnapshot(2, 20, 2, "z"); rep.OK || rep.Term != 3 {
					t.Fatalf("a snapshot of an older term: %+v", rep)
				}
			})
		})
	}
}

// A snapshot replaces entries that were never committed. The library still remembers the last of them, and would refuse the leader's
// further entries forever. The follower must accept them, and a recovery must not find the replaced ones.
func TestSnapshotReplacesDivergentLog(t *testing.T) {
	for _, last := range []uint64{4, 5, 6, 9} { // the last uncommitted index; the snapshot ends at 5
		t.Run(fmt.Sprint("up to ", last), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newFakeLeader(t)
				old := []wireEntry{{Index: 1, Term: 1, Type: uint8(raft.LogConfiguration), Data: p.conf}}
				for i := uint64(2); i <= last; i++ {
					old = append(old, makeCommands(i, 1, fmt.Sprint("lost ", i))...)
				}
				if rep := p.sendAppend(wireAppend{Term: 1, Commit: 1, Entries: old}); !rep.OK {
					t.Fatal("the old entries were refused")
				}
				if rep := p.sendSnapshot(3, 5, 2, "a"); !rep.OK {
					t.Fatal("the snapshot was refused")
				}
				if rep := p.sendAppend(wireAppend{Term: 3, PrevIndex: 5, PrevTerm: 2, Commit: 5}); !rep.OK {
					t.Fatal("the leader is refused behind its own snapshot")
				}
				if p.sendAppend(wireAppend{Term: 3, PrevIndex: 7, PrevTerm: 2}).OK {
					t.Fatal("an entry that is not here was taken for matched")
				}
				if rep := p.sendAppend(wireAppend{Term: 3, PrevIndex: 5, PrevTerm: 2, Commit: 7, Entries: makeCommands(6, 3, "b", "c")}); !rep.OK {
					t.Fatal("entries behind the snapshot were refused")
				}
				synctest.Wait()
				if got := p.n.machine.appliedEntries(); !slices.Equal(got, []string{"a", "b", "c"}) || p.n.raft.LastIndex() != 7 {
					t.Fatalf("the machine has %q, the log ends at %d", got, p.n.raft.LastIndex())
				}
				r := recoverFrom(t, p.n, p.n.archive.keptRecords())
				if r.snapshot != 5 || len(r.log) != 2 || r.log[6].Term != 3 || r.log[7].Term != 3 {
					t.Fatalf("a recovery finds snapshot %d and %+v", r.snapshot, r.log)
				}
			})
		})
	}
}

// A server that has compacted further than its leader accepts entries that follow one it has already applied and discarded.
func TestAppendAfterCompactedEntryIsAccepted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFakeLeader(t)
		first := []wireEntry{{Index: 1, Term: 1, Type: uint8(raft.LogConfiguration), Data: p.conf}}
		if rep := p.sendAppend(wireAppend{Term: 1, Commit: 6, Entries: append(first, makeCommands(2, 1, "a", "b", "c", "d", "e")...)}); !rep.OK {
			t.Fatal("the entries were refused")
		}
		p.n.raft.ReloadConfig(reloadTrailing(p.n, 0))
		synctest.Wait()
		if err := p.n.Compact(t.Context()); err != nil {
			t.Fatal(err)
		}
		if i, err := p.n.logs.FirstIndex(); i != 0 || err != nil {
			t.Fatalf("the log still begins at %d", i)
		}
		for _, w := range []wireAppend{
			{Term: 2, PrevIndex: 3, PrevTerm: 1},
			{Term: 2, PrevIndex: 3, PrevTerm: 1, Commit: 4, Entries: makeCommands(4, 1, "c")},
			{Term: 2, PrevIndex: 4, PrevTerm: 1, Commit: 8, Entries: append(makeCommands(5, 1, "d", "e"), makeCommands(7, 2, "f", "g")...)},
			{Term: 2, PrevIndex: 2, PrevTerm: 1, Commit: 8, Entries: makeCommands(3, 1, "b", "c", "d", "e")},
		} {
			if rep := p.sendAppend(w); !rep.OK {
				t.Fatalf("refused: %+v", w)
			}
		}
		synctest.Wait()
		if got := p.n.machine.appliedEntries(); !slices.Equal(got, []string{"a", "b", "c", "d", "e", "f", "g"}) {
			t.Fatalf("the machine has %q", got)
		}
	})
}

// newFakeLeaderWithEntries returns a leader whose follower has applied the commands a to e, up to index 6.
func newFakeLeaderWithEntries(t *testing.T) *fakeLeader {
	t.Helper()
	p := newFakeLeader(t)
	first := []wireEntry{{Index: 1, Term: 1, Type: uint8(raft.LogConfiguration), Data: p.conf}}
	if rep := p.sendAppend(wireAppend{Term: 1, Commit: 6, Entries: append(first, makeCommands(2, 1, "a", "b", "c", "d", "e")...)}); !rep.OK {
		t.Fatal("the entries were refused")
	}
	synctest.Wait()
	return p
}

// The attack: the host pauses the thread that has stored a local snapshot, just before it tells raft. If a newer snapshot from the leader
// were installed meanwhile, raft would then record the older one as its latest. So the installation must wait, while entries are still
// accepted.
func TestInstallWaitsUntilLocalSnapshotIsRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFakeLeaderWithEntries(t)
		ours, err := p.n.fsm.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		sink, err := p.n.snaps.Create(1, 6, 1, p.n.latestConfiguration(), 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := ours.Persist(sink); err != nil {
			t.Fatal(err)
		}
		done := make(chan wireReply, 1)
		go func() { done <- p.sendSnapshot(1, 20, 1, "a", "b", "c", "d", "e", "f") }()
		expectPending(t, done, "a snapshot of this server is being settled")
		if rep := p.sendAppend(wireAppend{Term: 1, PrevIndex: 6, PrevTerm: 1, Commit: 7, Entries: makeCommands(7, 1, "f")}); !rep.OK {
			t.Error("entries wait with the snapshot")
		}
		ours.Release()
		if rep := <-done; !rep.OK || p.n.snaps.newestIndex() != 20 || p.n.raft.Stats()["last_snapshot_index"] != "20" {
			t.Fatalf("%+v; the newest snapshot is of %d, and raft's of %s", rep, p.n.snaps.newestIndex(), p.n.raft.Stats()["last_snapshot_index"])
		}
	})
}

// A follower that has received a snapshot and no entries since takes no snapshot of its own.
func TestIdleFollowerTakesNoSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFakeLeader(t)
		if rep := p.sendSnapshot(1, 20, 1, "a", "b"); !rep.OK {
			t.Fatal("the snapshot was refused")
		}
		for range 600 {
			time.Sleep(100 * time.Millisecond)
			if rep := p.sendAppend(wireAppend{Term: 1}); !rep.OK {
				t.Fatal("a heartbeat was refused")
			}
		}
		count := 0
		for _, r := range openAll(t, p.n) {
			if r.Kind == RecordSnapshot {
				count++
			}
		}
		if count != 1 {
			t.Fatalf("%d snapshots were archived in a minute without an entry", count)
		}
	})
}

// The attack: the host kills a server after a snapshot has superseded its log, but before the deletion is recorded. The old
// entries beyond the snapshot belong to another history, whatever their term, so the checkpoint must omit them.
func TestArchiveOmitsEntriesSupersededBySnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFakeLeader(t)
		old := append([]wireEntry{{Index: 1, Term: 1, Type: uint8(raft.LogConfiguration), Data: p.conf}}, makeCommands(2, 5, "l", "o", "s", "t", "too", "many")...)
		if rep := p.sendAppend(wireAppend{Term: 5, Entries: old}); !rep.OK {
			t.Fatal("the entries were refused")
		}
		if rep := p.sendSnapshot(6, 5, 4, "a", "b"); !rep.OK { // from the leader of term 6; it ends at index 5 of term 4
			t.Fatal("the snapshot was refused")
		}
		begun := false
		for _, r := range openAll(t, p.n) {
			begun = begun || r.Kind == RecordCheckpoint
			if begun && r.Kind == RecordLog {
				t.Errorf("entry %d of term %d is said to follow the snapshot", r.Index, r.Term)
			}
		}
		if !begun {
			t.Error("there is no checkpoint")
		}
	})
}

// The attack: a delayed snapshot from a dead leader reaches a server that has become a candidate. The library would record the sender as
// its leader, remain a candidate, and refuse all other candidates. The server must still grant votes.
func TestSnapshotOfADeadLeaderDoesNotBlockVoting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFakeLeader(t)
		if rep := p.sendAppend(wireAppend{Term: 3, Entries: []wireEntry{{Index: 1, Term: 1, Type: uint8(raft.LogConfiguration), Data: p.conf}}}); !rep.OK {
			t.Fatal("the configuration was refused")
		}
		eventually(t, "a candidate", func() bool { return p.n.raft.State() == raft.Candidate })
		if rep := p.sendSnapshot(3, 5, 3, "a"); !rep.OK {
			t.Fatal("the snapshot was refused")
		}
		time.Sleep(5 * time.Second)
		other := ServerID{8}
		rep := p.callAs(other, framePreVote, &wireVote{Header: makeHeader(other, "boss:1"), Term: 4, LastIndex: 9, LastTerm: 3})
		if !rep.OK {
			t.Fatal("the only other server that is up gets no pre-vote")
		}
		rep = p.callAs(other, frameVote, &wireVote{Header: makeHeader(other, "boss:1"), Term: 4, LastIndex: 9, LastTerm: 3})
		if !rep.OK || rep.Term != 4 {
			t.Fatalf("the only other server that is up gets no vote: %+v", rep)
		}
	})
}

// One of three voters is down. The leader refuses to remove a live voter, because the remaining two could never commit the
// change.
func TestVoterChangeNeedsAQuorumOfTheNewVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b, c := nodes[0], nodes[1], nodes[2]
		d := net.startNode(t, "d")
		_, prev := a.Members()
		index, err := a.AddNonvoter(t.Context(), d.id, d.addr, prev)
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "d follows", func() bool { return d.AppliedIndex() >= index })
		net.isolateNode(c.id)
		for name, n := range map[string]*testNode{"itself": a, "the one that answers": b} {
			if _, err := a.Remove(t.Context(), n.id, index); !errors.Is(err, ErrNoQuorum) || errors.Is(err, ErrOutcomeUnknown) {
				t.Errorf("a leader that removes %s: %v", name, err)
			}
		}
		mustPropose(t, a, "still there")
		at, err := a.Remove(t.Context(), c.id, index)
		if err != nil {
			t.Fatalf("the one that is down: %v", err)
		}
		d.Shutdown()
		if _, err = a.AddVoter(t.Context(), d.id, d.addr, at); err != nil {
			t.Fatalf("two of three are a majority: %v", err)
		}
		_, at = a.Members()
		e := net.startNode(t, "e")
		if _, err = a.AddVoter(t.Context(), e.id, e.addr, at); !errors.Is(err, ErrNoQuorum) {
			t.Errorf("two of four are none: %v", err)
		}
		mustPropose(t, a, "and still")
	})
}

// Like TestSnapshotOfADeadLeaderDoesNotBlockVoting, with an append request. It reaches a candidate that the last leader told
// to campaign, in the term of that failing campaign.
func TestEntriesOfADeadLeaderDoNotBlockVoting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFakeLeader(t)
		if rep := p.sendAppend(wireAppend{Term: 3, Entries: []wireEntry{{Index: 1, Term: 1, Type: uint8(raft.LogConfiguration), Data: p.conf}}}); !rep.OK {
			t.Fatal("the configuration was refused")
		}
		if rep := p.callAs(p.leaderID, frameTimeoutNow, &wireVote{Header: makeHeader(p.leaderID, "boss:1")}); !rep.OK {
			t.Fatal("the transfer was refused")
		}
		synctest.Wait()
		other := ServerID{8} // has won the term meanwhile, is heard once, and dies
		c := wireAppend{Header: makeHeader(other, "boss:1"), Term: 4}
		if rep := p.callAs(other, frameAppend, &c); rep.Term != 4 {
			t.Fatalf("reply to the heartbeat = %+v, want term 4", rep)
		}
		time.Sleep(5 * time.Second)
		if rep := p.callAs(p.leaderID, framePreVote, &wireVote{Header: makeHeader(p.leaderID, "boss:1"), Term: 5, LastIndex: 9, LastTerm: 3}); !rep.OK {
			t.Fatal("the only other server that is up gets no pre-vote")
		}
	})
}
