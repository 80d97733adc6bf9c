package raftstore

import (
	"crypto/sha256"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/testing/faulttest"
)

// rebootNode restarts a server's machine with an archive that the host chooses. Every boot has a new identity, but the address
// stays the same.
func (n *testNet) rebootNode(t *testing.T, of *testNode, disk [][]byte) *testNode {
	t.Helper()
	id := ServerID(sha256.Sum256(append([]byte("the next boot of "), of.id[:]...)))
	archive := &memArchive{records: disk}
	node := n.openNode(t, id, of.addr, of.key, func(c *Config) { c.Archive = archive })
	node.archive = archive
	return node
}

// expectNoLeader fails the test if any of the nodes leads, reads or commits within a minute.
func expectNoLeader(t *testing.T, nodes ...*testNode) {
	t.Helper()
	for range 600 {
		time.Sleep(100 * time.Millisecond)
		for _, s := range nodes {
			if s.IsLeader() || s.SafeRead(t.Context()) == nil {
				t.Fatalf("%s leads", s.addr)
			}
			if _, _, err := s.Propose(t.Context(), []byte("another")); err == nil {
				t.Fatalf("%s acknowledged a write", s.addr)
			}
		}
	}
}

// attackByReboot is the attack of restartFollowerOnDisk in package stock: follower b reboots on a disk that the host chooses.
// Here it becomes a new server, so the acknowledged write survives.
func attackByReboot(t *testing.T, disk func(b *testNode) [][]byte) {
	t.Helper()
	net := newTestNet()
	nodes := net.startCluster(t, "a", "b", "c")
	a, b, c := nodes[0], nodes[1], nodes[2]
	mustPropose(t, a, "old")
	eventually(t, "all have it", func() bool { return len(b.machine.appliedEntries()) == 1 && len(c.machine.appliedEntries()) == 1 })
	before := disk(b)
	net.isolateNode(c.id)
	mustPropose(t, a, "acknowledged")
	b.Shutdown()
	next := net.rebootNode(t, b, before)
	net.isolateNode(a.id)
	net.reconnectNode(c.id)
	expectNoLeader(t, next, c)
	if next.Term() != 0 || next.CommitIndex() != 0 || len(next.machine.appliedEntries()) != 0 {
		t.Fatalf("the next boot remembers: term %d, commit index %d, %q", next.Term(), next.CommitIndex(), next.machine.appliedEntries())
	}
	net.reconnectNode(a.id)
	mustPropose(t, leaderOf(t, a, c), "another")
	for _, s := range []*testNode{a, c} {
		eventually(t, "everything is everywhere", func() bool {
			return slices.Equal(s.machine.appliedEntries(), []string{"old", "acknowledged", "another"})
		})
	}
}

// The host reboots a follower on a copy of its disk from before an acknowledged write. The write must survive.
func TestOursOldDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		attackByReboot(t, func(b *testNode) [][]byte { return b.archive.allRecords() })
		faulttest.Outcome(t, "the next boot is a new server without a vote; the write is kept")
	})
}

// The host reboots a follower on an empty disk, so that it forgets an acknowledged write. The write must survive.
func TestOursWipedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		attackByReboot(t, func(*testNode) [][]byte { return nil })
		faulttest.Outcome(t, "a candidate asks keys for votes, not addresses. The empty server has a new key")
	})
}

// The host starts a clone of b from a copy of its disk, to form two quorums: a with b, and the clone with c. The clone has a new identity
// and no vote, so only the first pair commits.
func TestOursClone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b, c := nodes[0], nodes[1], nodes[2]
		mustPropose(t, a, "old")
		eventually(t, "all have it", func() bool { return len(b.machine.appliedEntries()) == 1 && len(c.machine.appliedEntries()) == 1 })
		clone := net.rebootNode(t, b, b.archive.allRecords())
		net.partitionOff(a.id, b.id)
		mustPropose(t, a, "left")
		expectNoLeader(t, clone, c)
		mustPropose(t, a, "left again")
		net.dropRequests(nil)
		eventually(t, "one history", func() bool { return slices.Equal(c.machine.appliedEntries(), a.machine.appliedEntries()) })
		if want := []string{"old", "left", "left again"}; !slices.Equal(a.machine.appliedEntries(), want) || len(clone.machine.appliedEntries()) != 0 {
			t.Fatalf("%q, the clone has %q", a.machine.appliedEntries(), clone.machine.appliedEntries())
		}
		faulttest.Outcome(t, "the copy is a server without a vote")
	})
}

// archiveThreeEntries commits three entries, and returns the leader, a follower and the leader's archive.
func archiveThreeEntries(t *testing.T) (n *testNode, other *testNode, records [][]byte) {
	t.Helper()
	nodes := newTestNet().startCluster(t, "a", "b", "c")
	for _, e := range []string{"one", "two", "three"} {
		mustPropose(t, nodes[0], e)
	}
	eventually(t, "all have them", func() bool {
		return len(nodes[1].machine.appliedEntries()) == 3 && len(nodes[2].machine.appliedEntries()) == 3
	})
	return nodes[0], nodes[1], nodes[0].archive.allRecords()
}

// openCommands returns the commands in records as a recovery reads them, and where and why it stopped.
func openCommands(t *testing.T, n *testNode, epoch uint64, records [][]byte) (list []string, head uint64, err error) {
	t.Helper()
	o, err := NewOpener(n.key, Chain{ClusterID: [32]byte{1}, Epoch: epoch, Server: n.id})
	if err != nil {
		t.Fatal(err)
	}
	for _, sealed := range records {
		r, err := o.Open(sealed)
		if err != nil {
			head, _ = o.Head()
			return list, head, err
		}
		if r.Kind == RecordLog && raft.LogType(r.Type) == raft.LogCommand {
			list = append(list, string(r.Data))
		}
	}
	head, _ = o.Head()
	return list, head, nil
}

// The host presents one server's archive as another's. Not even its first record opens.
func TestOursSwappedArchive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, other, _ := archiveThreeEntries(t)
		if list, head, err := openCommands(t, n, 1, other.archive.allRecords()); !errors.Is(err, ErrRecord) || head != 0 || len(list) != 0 {
			t.Fatalf("another's archive opened up to %d: %q, %v", head, list, err)
		}
		faulttest.Outcome(t, "no running server reads it; a recovery refuses the first record, whose seal names its server")
	})
}

// The host swaps two records of an archive. Reading fails at the first of them.
func TestOursReorderedArchive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _, records := archiveThreeEntries(t)
		k := len(records) - 3
		records[k], records[k+1] = records[k+1], records[k]
		if _, head, err := openCommands(t, n, 1, records); !errors.Is(err, ErrRecord) || head != uint64(k) {
			t.Fatalf("opened up to %d of %d: %v; want ErrRecord after %d records", head, len(records), err, k)
		}
		faulttest.Outcome(t, "a recovery refuses the first record that is not at its place in the chain")
	})
}

// The host replaces a record with the one at the same position of another server's archive. Reading fails at that record.
func TestOursMixedArchive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, other, records := archiveThreeEntries(t)
		foreign := other.archive.allRecords()
		k := min(len(records), len(foreign)) - 2
		records[k] = foreign[k]
		if _, head, err := openCommands(t, n, 1, records); !errors.Is(err, ErrRecord) || head != uint64(k) {
			t.Fatalf("opened up to %d of %d: %v; want ErrRecord after %d records", head, len(records), err, k)
		}
		faulttest.Outcome(t, "a recovery refuses the foreign record")
	})
}

// The host removes an archive's last record. The rest still opens, so the only sign of the loss is a lower Head. A recovery needs
// evidence from outside the archive to detect it.
func TestOursTruncatedArchive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _, records := archiveThreeEntries(t)
		whole, full, err := openCommands(t, n, 1, records)
		if err != nil || len(whole) != 3 {
			t.Fatalf("the whole archive has %q, %v; want three commands", whole, err)
		}
		list, head, err := openCommands(t, n, 1, records[:len(records)-1])
		if err != nil || head != full-1 {
			t.Fatalf("the shorter archive: head %d of %d, %v", head, full, err)
		}
		if slices.Equal(list, whole) {
			t.Fatal("nothing was cut off")
		}
		faulttest.Outcome(t, "no running server reads it; a recovery shows where it ends, and refuses it where a receipt or checkpoint is newer")
	})
}

// The host flips a bit of an archived snapshot. Reading fails at the modified record.
func TestOursEditedSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _, _ := archiveThreeEntries(t)
		if err := n.Compact(t.Context()); err != nil {
			t.Fatal(err)
		}
		k := slices.IndexFunc(openAll(t, n), func(r Record) bool { return r.Kind == RecordChunk })
		if k < 0 {
			t.Fatal("no snapshot in the archive")
		}
		records := n.archive.allRecords()
		records[k] = slices.Clone(records[k])
		records[k][len(records[k])/2] ^= 1
		if _, head, err := openCommands(t, n, 1, records); !errors.Is(err, ErrRecord) || head != uint64(k) {
			t.Fatalf("opened up to %d of %d: %v; want ErrRecord after %d records", head, len(records), err, k)
		}
		faulttest.Outcome(t, "snapshots are sealed records too: a recovery refuses the changed one")
	})
}

// A recovered cluster has a new epoch. Records that were encrypted in one epoch do not open in another, and no call changes a
// configuration without a quorum. The packages that make channels and clients test that those refuse another epoch.
func TestOursOldMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _, records := archiveThreeEntries(t)
		if list, _, err := openCommands(t, n, 1, records); err != nil || len(list) != 3 {
			t.Fatalf("its own epoch: %q, %v", list, err)
		}
		if list, head, err := openCommands(t, n, 2, records); !errors.Is(err, ErrRecord) || head != 0 || len(list) != 0 {
			t.Fatalf("another epoch opened it up to %d: %q, %v", head, list, err)
		}
		if err := n.Genesis(); !errors.Is(err, ErrNotFresh) {
			t.Fatalf("a live server began another history: %v", err)
		}
		faulttest.Outcome(t, "a recovery opens another epoch, whose channels, seals and clients refuse the old one")
	})
}
