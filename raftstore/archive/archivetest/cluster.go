package archivetest

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/raftstoretest"
)

// recorder wraps an archive, and keeps a copy of each record for comparison with the disk.
type recorder struct {
	raftstore.Archive
	mu     sync.Mutex
	sealed [][]byte
	keep   bool // drops are not passed on
}

func (r *recorder) Append(record []byte) error {
	r.mu.Lock()
	r.sealed = append(r.sealed, slices.Clone(record))
	r.mu.Unlock()
	return r.Archive.Append(record)
}

func (r *recorder) Drop() error {
	if r.keep {
		return nil
	}
	return r.Archive.Drop()
}

func (r *recorder) all() [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.sealed)
}

// boot configures the identity and the archive of one store.
type boot struct {
	name    string
	cluster byte
	epoch   uint64
	key     byte
	place   Place
	keep    bool   // nothing is dropped from the archive
	root    string // of the archive; a directory of the test's if it is empty
}

func (b boot) id() raftstore.ServerID { return sha256.Sum256([]byte(b.name)) }

func (b boot) chain() raftstore.Chain {
	return raftstore.Chain{ClusterID: [32]byte{1, b.cluster}, Epoch: b.epoch, Server: b.id()}
}

func (b boot) archiveKey(t testing.TB) secret.Key {
	t.Helper()
	k, err := secret.New(bytes.Repeat([]byte{1 + b.key}, raftstore.ArchiveKeySize))
	if err != nil {
		t.Fatal(err)
	}
	return k
}

type server struct {
	*raftstore.Store
	boot    boot
	root    string
	machine *raftstoretest.List
	archive *recorder
}

// start opens a store on a new archive of the kind.
func start(t testing.TB, n *raftstoretest.Net, k Kind, b boot) *server {
	t.Helper()
	s := &server{boot: b, root: b.root, machine: &raftstoretest.List{}}
	if s.root == "" {
		s.root = filepath.Join(t.TempDir(), "archives")
	}
	a, err := k.Create(t, s.root, b.id(), b.place)
	if err != nil {
		t.Fatal(err)
	}
	s.archive = &recorder{Archive: a, keep: b.keep}
	s.Store = n.Open(t, raftstore.Config{
		ID: b.id(), Address: b.name, ClusterID: b.chain().ClusterID, Epoch: b.epoch, Machine: s.machine, Archive: s.archive, ArchiveKey: b.archiveKey(t),
	})
	return s
}

// found bootstraps a cluster with one voter for each boot.
func found(t testing.TB, k Kind, boots ...boot) (*raftstoretest.Net, []*server) {
	t.Helper()
	n := &raftstoretest.Net{}
	servers := []*server{start(t, n, k, boots[0])}
	raftstoretest.Genesis(t, servers[0].Store)
	for _, b := range boots[1:] {
		servers = append(servers, join(t, n, k, servers, b))
	}
	return n, servers
}

// join makes a new server a voter.
func join(t testing.TB, n *raftstoretest.Net, k Kind, servers []*server, b boot) *server {
	t.Helper()
	s := start(t, n, k, b)
	raftstoretest.Join(t, servers, s, b.id(), b.name)
	return s
}

// acknowledge proposes entries to the server that leads until each is acknowledged.
// An entry whose outcome is unknown is proposed again under another name.
func acknowledge(t testing.TB, servers []*server, prefix string, n int) (acknowledged []string) {
	t.Helper()
	for i := range n {
		try, entry := 0, ""
		raftstoretest.Eventually(t, fmt.Sprintf("an entry %s-%d is acknowledged", prefix, i), func() bool {
			entry = fmt.Sprintf("%s-%d-%d", prefix, i, try)
			try++
			_, ok := raftstoretest.Propose(t, servers, entry)
			return ok
		})
		acknowledged = append(acknowledged, entry)
	}
	return acknowledged
}
