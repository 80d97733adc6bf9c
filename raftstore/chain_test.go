package raftstore

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// The vectors were computed by another program from the formula in the docs.
func TestExtendChainVectors(t *testing.T) {
	var h [32]byte
	for _, v := range []struct {
		index, term uint64
		data, want  string
	}{
		{2, 1, "first", "536f09605bdc2589fbdab88fb47bf220ac7f42f7daafe32511d3df83eaff7c1f"},
		{5, 3, "second", "123ff128c1393d52fbae031fb5026558432ac002dec668cb93bf0e5e651f6bd9"},
	} {
		h = ExtendChain(h, v.index, v.term, []byte(v.data))
		if got := hex.EncodeToString(h[:]); got != v.want {
			t.Errorf("index %d: %s, want %s", v.index, got, v.want)
		}
	}
	same := ExtendChain([32]byte{}, 2, 1, []byte("x"))
	for name, other := range map[string][32]byte{
		"index": ExtendChain([32]byte{}, 3, 1, []byte("x")), "term": ExtendChain([32]byte{}, 2, 2, []byte("x")),
		"data": ExtendChain([32]byte{}, 2, 1, []byte("y")), "past": ExtendChain([32]byte{1}, 2, 1, []byte("x")),
	} {
		if other == same {
			t.Errorf("%s is not part of the hash", name)
		}
	}
}

func TestSnapshotHeader(t *testing.T) {
	head := snapshotHeader(77, [32]byte{1, 2, 3})
	if len(head) != SnapshotHeaderSize {
		t.Fatalf("the header has %d bytes, want %d", len(head), SnapshotHeaderSize)
	}
	applied, chain, err := ParseSnapshotHeader(append(head, "state"...))
	if err != nil || applied != 77 || chain != [32]byte{1, 2, 3} {
		t.Fatalf("ParseSnapshotHeader = %d, %x, %v; want index 77 and the hash 010203...", applied, chain, err)
	}
	old := bytes.Clone(head)
	old[7] = '1'
	for name, b := range map[string][]byte{"nil": nil, "short": head[:len(head)-1], "an older format": old} {
		if _, _, err := ParseSnapshotHeader(b); !errors.Is(err, ErrPeer) {
			t.Errorf("ParseSnapshotHeader(%s): %v, want ErrPeer", name, err)
		}
		f := newFSM(&listMachine{}, newMembers(nil), nil)
		if err := f.Restore(io.NopCloser(bytes.NewReader(b))); err == nil {
			t.Errorf("%s: restored", name)
		}
	}
}

// A member that received a snapshot continues the running hash from the snapshot's header. The result equals the hash of the
// whole log.
func TestChainContinuesAfterASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a := nodes[0]
		a.raft.ReloadConfig(reloadTrailing(a, 1))
		for _, e := range numberedEntries("before", 20) {
			mustPropose(t, a, e)
		}
		if err := a.Compact(t.Context()); err != nil {
			t.Fatal(err)
		}
		d := net.joinVoter(t, a, "d")
		if kinds := recordKinds(t, d); kinds[RecordSnapshot] == 0 {
			t.Fatalf("the new member got no snapshot: %v", kinds)
		}
		if err := a.TransferLeadership(t.Context()); err != nil { // so that the next entry has a later term than the snapshot
			t.Fatal(err)
		}
		all := append(nodes, d)
		mustPropose(t, leaderOf(t, all...), "behind")
		index, want := leaderOf(t, all...).Chain()
		for _, n := range all {
			eventually(t, "all have applied it", func() bool { return n.AppliedIndex() == index })
			if _, got := n.Chain(); got != want {
				t.Errorf("%s has another hash", n.addr)
			}
		}
		log := map[uint64]Record{} // from a's archive; the test's disk keeps what was dropped
		for _, r := range openAll(t, a) {
			if r.Kind == RecordLog {
				log[r.Index] = r
			}
		}
		var got [32]byte
		commands := 0
		for i := uint64(1); i <= index; i++ {
			if r, ok := log[i]; !ok {
				t.Fatalf("index %d is not in the archive", i)
			} else if raft.LogType(r.Type) == raft.LogCommand {
				got = ExtendChain(got, r.Index, r.Term, r.Data)
				commands++
			}
		}
		if got != want || commands != 21 {
			t.Errorf("%d commands of the log give another hash", commands)
		}
	})
}

func recordKinds(t *testing.T, n *testNode) map[RecordKind]int {
	t.Helper()
	kinds := map[RecordKind]int{}
	for _, r := range openAll(t, n) {
		kinds[r.Kind]++
	}
	return kinds
}
