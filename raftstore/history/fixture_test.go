package history_test

import (
	"iter"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/file"
	"github.com/claviger/claviger/raftstore/history"
	"github.com/claviger/claviger/raftstore/raftstoretest"
)

// world is a few stores, the network between them, and their disks.
type world struct {
	raftstoretest.Net
	t    *testing.T
	root string
	key  secret.Key
}

type node struct {
	*raftstore.Store
	id      raftstore.ServerID
	machine *raftstoretest.List
	dir     string
}

var clusterID = [32]byte{7}

func chainOf(id raftstore.ServerID) raftstore.Chain {
	return raftstore.Chain{ClusterID: clusterID, Epoch: 1, Server: id}
}

func newWorld(t *testing.T) *world {
	t.Helper()
	key, err := secret.Random(raftstore.ArchiveKeySize)
	if err != nil {
		t.Fatal(err)
	}
	return &world{t: t, root: t.TempDir(), key: key}
}

// openNode opens a store of a cluster's epoch on a disk of its own.
func (w *world) openNode(name byte, epoch uint64, m raftstore.Machine, trailing uint64) *node {
	w.t.Helper()
	n := &node{id: raftstore.ServerID{name}}
	n.dir = filepath.Join(w.root, n.id.String())
	archive, err := file.Create(w.root, n.id)
	if err != nil {
		w.t.Fatal(err)
	}
	n.Store = w.Open(w.t, raftstore.Config{ID: n.id, Address: "host:1", ClusterID: clusterID, Epoch: epoch, Machine: m, Archive: archive, ArchiveKey: w.key,
		Timeouts:   raftstore.Timeouts{Heartbeat: 150 * time.Millisecond, Election: 150 * time.Millisecond, Lease: 100 * time.Millisecond},
		Compaction: raftstore.Compaction{Threshold: 1 << 40, Trailing: trailing, Interval: time.Hour}})
	return n
}

func (w *world) startNode(name byte) *node {
	w.t.Helper()
	m := &raftstoretest.List{}
	n := w.openNode(name, 1, m, 10)
	n.machine = m
	return n
}

// bootstrapCluster starts a cluster of the named servers.
func (w *world) bootstrapCluster(names ...byte) []*node {
	w.t.Helper()
	out := []*node{w.startNode(names[0])}
	raftstoretest.Genesis(w.t, out[0].Store)
	for _, name := range names[1:] {
		n := w.startNode(name)
		raftstoretest.Join(w.t, out, n, n.id, "host:1")
		out = append(out, n)
	}
	return out
}

// mustPropose commits an entry, and returns the leader that acknowledged it.
func (w *world) mustPropose(among []*node, entry string) (leader *node) {
	w.t.Helper()
	raftstoretest.Eventually(w.t, "an entry is acknowledged", func() (ok bool) {
		leader, ok = raftstoretest.Propose(w.t, among, entry)
		return ok
	})
	return leader
}

// awaitConverged waits until all of them have applied what the first of them has.
func (w *world) awaitConverged(among []*node) {
	w.t.Helper()
	raftstoretest.Eventually(w.t, "all have applied the same", func() bool {
		_, want := among[0].Chain()
		return !slices.ContainsFunc(among, func(n *node) bool { _, got := n.Chain(); return got != want })
	})
}

func (w *world) stopNodes(nodes ...*node) {
	w.t.Helper()
	for _, n := range nodes {
		if err := n.Shutdown(); err != nil {
			w.t.Fatal(err)
		}
	}
}

// copyDisk is what a host does before it rolls a disk back.
func (w *world) copyDisk(n *node) string {
	w.t.Helper()
	dir := filepath.Join(w.t.TempDir(), "copy")
	if err := os.CopyFS(dir, os.DirFS(n.dir)); err != nil {
		w.t.Fatal(err)
	}
	return dir
}

// reachesDisk reports whether an entry reaches a server's disk within a second.
func (w *world) reachesDisk(n *node, entry string) bool {
	w.t.Helper()
	for deadline := time.Now().Add(time.Second); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		for _, e := range w.inspectArchive(n.dir, n.id).Entries {
			if string(e.Data) == entry {
				return true
			}
		}
	}
	return false
}

func (w *world) inspectArchive(dir string, id raftstore.ServerID) *history.History {
	w.t.Helper()
	h, err := history.Inspect(file.Records(dir), w.key, chainOf(id))
	if err != nil {
		w.t.Fatal(err)
	}
	return h
}

func readRecords(t *testing.T, dir string) (out [][]byte) {
	t.Helper()
	for r, err := range file.Records(dir) {
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, r)
	}
	return out
}

func yieldSealed(list [][]byte) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		for _, r := range list {
			if !yield(r, nil) {
				return
			}
		}
	}
}
