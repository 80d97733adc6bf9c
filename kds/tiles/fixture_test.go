package tiles

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"

	"filippo.io/torchwood"
	cosignature "github.com/transparency-dev/formats/note"
	"github.com/transparency-dev/formats/witness"
	"golang.org/x/mod/sumdb/note"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/claviger/claviger/kds/api"
)

// signer is an identity key.
type signer struct{ ed25519.PrivateKey }

func (s signer) Public() ed25519.PublicKey { return s.PrivateKey.Public().(ed25519.PublicKey) }

func (s signer) Sign(msg []byte) ([]byte, error) { return ed25519.Sign(s.PrivateKey, msg), nil }

func keyOf(name string) signer {
	seed := sha256.Sum256([]byte(name))
	return signer{ed25519.NewKeyFromSeed(seed[:])}
}

var (
	clusterID = api.ID{1, 2, 3}
	identity  = keyOf("identity")
)

// log is a log in memory.
type log struct {
	leaves [][32]byte
	hashes []tlog.Hash
}

func (l *log) ReadHashes(indexes []int64) ([]tlog.Hash, error) {
	out := make([]tlog.Hash, len(indexes))
	for i, at := range indexes {
		out[i] = l.hashes[at]
	}
	return out, nil
}

// growTo appends leaves until the log has upTo. Each depends on its index and on the name of the history.
func (l *log) growTo(t testing.TB, history string, upTo int) *log {
	t.Helper()
	for n := len(l.leaves); n < upTo; n++ {
		leaf := sha256.Sum256(binary.BigEndian.AppendUint64([]byte(history), uint64(n)))
		hashes, err := tlog.StoredHashes(int64(n), leaf[:], l)
		if err != nil {
			t.Fatal(err)
		}
		l.leaves, l.hashes = append(l.leaves, leaf), append(l.hashes, hashes...)
	}
	return l
}

// copyPrefix returns a copy of the first leaves.
func (l *log) copyPrefix(n int) *log {
	return &log{l.leaves[:n:n], l.hashes[:tlog.StoredHashCount(int64(n)):tlog.StoredHashCount(int64(n))]}
}

func (l *log) signHead(t testing.TB, epoch uint64, size int) api.LogHead {
	t.Helper()
	root, err := tlog.TreeHash(int64(size), l)
	if err != nil {
		t.Fatal(err)
	}
	h, err := api.SignLogHead(identity, clusterID, epoch, uint64(size), api.ID(root))
	if err != nil {
		t.Fatal(err)
	}
	return h
}

var errDown = errors.New("down")

// fakeNode is a node that remembers the leaves from some index on.
type fakeNode struct {
	t     testing.TB
	epoch uint64
	log   *log
	from  uint64
	since int  // leaves that are newer than the head that it shows
	lies  bool // about leaves
	down  bool
}

func (n *fakeNode) LogHead(context.Context) (api.LogHead, error) {
	if n.down {
		return api.LogHead{}, errDown
	}
	return n.log.signHead(n.t, n.epoch, len(n.log.leaves)-n.since), nil
}

func (n *fakeNode) LogLeaves(_ context.Context, from uint64) (uint64, [][32]byte, error) {
	switch from = max(from, n.from); {
	case n.down:
		return 0, nil, errDown
	case from >= uint64(len(n.log.leaves)):
		return from, nil, nil
	case n.lies:
		return from, [][32]byte{{66}}, nil
	}
	return from, n.log.leaves[from:min(from+api.MaxLeaves, uint64(len(n.log.leaves)))], nil
}

// fakeWitness implements the witness protocol: it cosigns a head only if that extends the last one it signed.
type fakeWitness struct {
	key     note.Signer
	public  string // for policies
	server  *httptest.Server
	mu      sync.Mutex
	seen    map[string]tlog.Tree // by origin
	refuses bool
}

func newWitness(t testing.TB, name string) *fakeWitness {
	t.Helper()
	key, err := torchwood.NewCosignatureSigner(name, keyOf(name).PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	return serveWitness(t, key, key.Verifier().String())
}

func serveWitness(t testing.TB, key note.Signer, public string) *fakeWitness {
	w := &fakeWitness{key: key, public: public, seen: map[string]tlog.Tree{}}
	w.server = httptest.NewServer(w)
	t.Cleanup(w.server.Close)
	return w
}

// newQuantumWitness has a key that quantum computers do not break, and signatures of 3 KiB.
func newQuantumWitness(t testing.TB, name string) *fakeWitness {
	t.Helper()
	secret, public, err := cosignature.GenerateMLDSAKey(name)
	if err != nil {
		t.Fatal(err)
	}
	key, err := cosignature.NewMLDSASigner(secret)
	if err != nil {
		t.Fatal(err)
	}
	return serveWitness(t, key, public)
}

func (w *fakeWitness) ServeHTTP(rw http.ResponseWriter, r *http.Request) {
	w.mu.Lock()
	defer w.mu.Unlock()
	raw, _ := io.ReadAll(io.LimitReader(r.Body, 64<<10))
	first, signed, _ := bytes.Cut(raw, []byte("\n\n"))
	lines := strings.Split(string(first), "\n")
	old, err := strconv.ParseInt(strings.TrimPrefix(lines[0], "old "), 10, 64)
	head, errHead := api.LogHead{Note: string(signed)}.Open(identity.Public(), clusterID)
	if w.refuses || r.URL.Path != "/add-checkpoint" || err != nil || errHead != nil {
		http.Error(rw, fmt.Sprint(err, errHead), http.StatusForbidden)
		return
	}
	origin := api.LogOrigin(clusterID, head.Epoch)
	seen := w.seen[origin]
	if seen.N != old {
		rw.Header().Set("Content-Type", "text/x.tlog.size")
		rw.WriteHeader(http.StatusConflict)
		fmt.Fprintln(rw, seen.N)
		return
	}
	if seen.N > 0 {
		var proof tlog.TreeProof
		for _, line := range lines[1:] {
			hash, err := tlog.ParseHash(line)
			if err != nil {
				http.Error(rw, err.Error(), http.StatusBadRequest)
				return
			}
			proof = append(proof, hash)
		}
		if err := tlog.CheckTree(proof, head.N, head.Hash, seen.N, seen.Hash); err != nil {
			http.Error(rw, err.Error(), http.StatusUnprocessableEntity)
			return
		}
	}
	w.seen[origin] = head.Tree
	text, _, _ := strings.Cut(string(signed), "\n\n")
	cosigned, err := note.Sign(&note.Note{Text: text + "\n"}, w.key)
	if err != nil {
		http.Error(rw, err.Error(), http.StatusInternalServerError)
		return
	}
	_, lines2, _ := strings.Cut(string(cosigned), "\n\n")
	io.WriteString(rw, lines2)
}

// policyOf returns a witness policy that requires quorum of the witnesses.
func policyOf(t testing.TB, quorum int, witnesses ...*fakeWitness) *witness.Group {
	t.Helper()
	var text, names strings.Builder
	for i, w := range witnesses {
		fmt.Fprintf(&text, "witness w%d %s %s\n", i, w.public, w.server.URL)
		fmt.Fprintf(&names, " w%d", i)
	}
	fmt.Fprintf(&text, "group all-of-them %d%s\nquorum all-of-them\n", quorum, &names)
	group, err := witness.ParsePolicy([]byte(text.String()))
	if err != nil {
		t.Fatal(err)
	}
	return &group
}

func newPublisher(t testing.TB) *Publisher {
	return &Publisher{ClusterID: clusterID, IdentityKey: identity.Public(), Dir: t.TempDir()}
}

func mustPublish(t testing.TB, p *Publisher, nodes ...*fakeNode) *Published {
	t.Helper()
	done, err := p.Publish(t.Context(), nodesOf(nodes))
	if err != nil {
		t.Fatal(err)
	}
	return done
}

func nodesOf(nodes []*fakeNode) []Node {
	out := make([]Node, len(nodes))
	for i, n := range nodes {
		out[i] = n
	}
	return out
}

func watcherOf(t testing.TB, p *Publisher) *Watcher {
	t.Helper()
	place, err := At(p.Dir, nil)
	if err != nil {
		t.Fatal(err)
	}
	return &Watcher{ClusterID: clusterID, IdentityKey: identity.Public(), Place: place, Witnesses: p.Witnesses}
}

func mustLook(t testing.TB, w *Watcher, seen api.LogHead) *Sight {
	t.Helper()
	s, err := w.Look(t.Context(), seen)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// receiptOf returns a receipt for the log at a size, with only the fields that Check reads.
func receiptOf(t testing.TB, l *log, size int) *api.Receipt {
	t.Helper()
	head, err := l.signHead(t, 1, size).Open(identity.Public(), clusterID)
	if err != nil {
		t.Fatal(err)
	}
	return &api.Receipt{Epoch: 1, TreeSize: uint64(size), RootHash: api.ID(head.Hash)}
}
