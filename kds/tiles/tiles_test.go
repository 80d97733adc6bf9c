package tiles

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"filippo.io/torchwood"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// An independent client for tiled logs (torchwood) reads the published log over HTTP, at sizes around the tile boundaries.
func TestThirdPartyClientReadsThePublishedLog(t *testing.T) {
	t.Parallel()
	p, l := newPublisher(t), &log{}
	server := httptest.NewServer(http.FileServer(http.Dir(p.Dir)))
	defer server.Close()
	node := &fakeNode{t: t, epoch: 1, log: l}
	var before []byte
	for _, size := range []int{1, 2, 255, 256, 257, 700, 9000, 66_000, 66_001} {
		l.growTo(t, "", size)
		done := mustPublish(t, p, node)
		if done.Size != int64(size) || mustPublish(t, p, node).New != 0 {
			t.Fatalf("%d leaves: got %+v, want that size, and nothing new in a second round", size, done)
		}
		fetcher, err := torchwood.NewTileFetcher(server.URL + "/epoch-1")
		if err != nil {
			t.Fatal(err)
		}
		reader, err := torchwood.NewClient(fetcher)
		if err != nil {
			t.Fatal(err)
		}
		raw, err := fetcher.ReadEndpoint(t.Context(), "checkpoint")
		if err != nil {
			t.Fatal(err)
		}
		// A reader who still has the previous head can read its log, too.
		for _, raw := range [][]byte{before, raw} {
			if raw == nil {
				continue
			}
			text, _, _ := strings.Cut(string(raw), "\n\n")
			head, err := torchwood.ParseCheckpoint(text + "\n")
			if err != nil {
				t.Fatal(err)
			}
			if head.Origin != api.LogOrigin(clusterID, 1) {
				t.Errorf("origin %q, want that of the cluster's epoch 1", head.Origin)
			}
			last := head.N - 1
			entry, proof, err := reader.Entry(t.Context(), head.Tree, last)
			if err != nil {
				t.Fatalf("%d leaves: got %v, want success", head.N, err)
			}
			if [32]byte(entry) != l.leaves[last] || tlog.CheckRecord(proof, head.N, head.Hash, last, tlog.RecordHash(entry)) != nil {
				t.Errorf("%d leaves: the last one is not proven", head.N)
			}
			n := max(0, last-600)
			for at, entry := range reader.Entries(t.Context(), head.Tree, n) {
				if at != n || [32]byte(entry) != l.leaves[n] {
					t.Fatalf("%d leaves: leaf %d comes for %d", head.N, at, n)
				}
				n++
			}
			if err := reader.Err(); err != nil {
				t.Fatal(err)
			}
		}
		before = raw
	}
	if old, _ := filepath.Glob(filepath.Join(p.Dir, "epoch-1/tile/0/000.p")); len(old) != 0 {
		t.Errorf("outdated partial tiles remain: %v", old)
	}
}

func TestNodesThatLackOrLie(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := (&log{}).growTo(t, "", 9000)
	late, liar, honest := &fakeNode{t: t, epoch: 1, log: l, from: 8000}, &fakeNode{t: t, epoch: 1, log: l, lies: true}, &fakeNode{t: t, epoch: 1, log: l}
	down, behind := &fakeNode{t: t, down: true}, &fakeNode{t: t, epoch: 1, log: l.copyPrefix(500)}
	if done := mustPublish(t, newPublisher(t), down, behind, late, liar, honest); done.Size != 9000 {
		t.Errorf("publish with one honest node: got %+v, want 9000 leaves", done)
	}
	for name, nodes := range map[string][]*fakeNode{"late": {late}, "liar": {liar}, "late and liar": {late, liar}} {
		if _, err := newPublisher(t).Publish(t.Context(), nodesOf(nodes)); !errors.Is(err, ErrLeaves) {
			t.Errorf("%s: got %v, want ErrLeaves", name, err)
		}
	}
	if _, err := newPublisher(t).Publish(t.Context(), []Node{down}); !errors.Is(err, ErrSilent) || !errors.Is(err, errDown) {
		t.Errorf("down: got %v, want ErrSilent and the node's error", err)
	}
	// The log grows between the request for its head and that for its leaves.
	if done := mustPublish(t, newPublisher(t), &fakeNode{t: t, epoch: 1, log: l, since: 10}); done.Size != 8990 {
		t.Errorf("publish a growing log: got %+v, want the 8990 leaves of the signed head", done)
	}
	// A lagging node does not shrink the published log.
	p := newPublisher(t)
	mustPublish(t, p, honest)
	if done := mustPublish(t, p, behind); done.Size != 9000 || done.New != 0 {
		t.Errorf("behind: got %+v, want 9000 leaves and nothing new", done)
	}
}

func TestFork(t *testing.T) {
	t.Parallel()
	l := (&log{}).growTo(t, "", 300)
	ours, theirs := &fakeNode{t: t, epoch: 1, log: l}, &fakeNode{t: t, epoch: 1, log: l.copyPrefix(290).growTo(t, "copy", 295)}
	p := newPublisher(t)
	mustPublish(t, p, ours)
	seen := mustLook(t, watcherOf(t, p), api.LogHead{})
	for name, nodes := range map[string][]*fakeNode{
		"behind": {ours, theirs}, "alone, shorter": {theirs}, "alone, longer": {{t: t, epoch: 1, log: l.copyPrefix(290).growTo(t, "copy", 1000)}},
	} {
		_, err := p.Publish(t.Context(), nodesOf(nodes))
		fork, ok := errors.AsType[*ForkError](err)
		if !ok {
			t.Fatalf("%s: got %v, want a ForkError", name, err)
		}
		proof, _ := filepath.Glob(filepath.Join(p.Dir, "fork-1-*.txt"))
		if len(proof) == 0 {
			t.Fatalf("%s: no proof is kept", name)
		}
		raw, err := os.ReadFile(proof[0])
		if err != nil {
			t.Errorf("%s: read the proof of the fork: %v", name, err)
		}
		if !strings.Contains(string(raw), fork.One.Note) && !strings.Contains(string(raw), fork.Other.Note) {
			t.Errorf("%s: the proof is %s, want a conflicting head in it", name, raw)
		}
		os.Remove(proof[0])
	}
	if again := mustLook(t, watcherOf(t, p), seen.Note); again.New != 0 || again.Root != seen.Root {
		t.Errorf("what is published has changed: %+v", again)
	}
	// A watcher detects the fork without the publisher's help.
	other := newPublisher(t)
	mustPublish(t, other, theirs)
	if _, err := watcherOf(t, other).Look(t.Context(), seen.Note); !errors.Is(err, ErrBack) {
		t.Errorf("a shorter log of another history: got %v, want ErrBack", err)
	}
	theirs.log.growTo(t, "copy", 400)
	mustPublish(t, other, theirs)
	_, err := watcherOf(t, other).Look(t.Context(), seen.Note)
	if _, ok := errors.AsType[*ForkError](err); !ok {
		t.Errorf("a longer log of another history: got %v, want a ForkError", err)
	}
}

// A watcher that has seen a longer log rejects one that was restored from a backup.
func TestWatcherRejectsARolledBackLog(t *testing.T) {
	t.Parallel()
	l := (&log{}).growTo(t, "", 300)
	p, old := newPublisher(t), newPublisher(t)
	mustPublish(t, p, &fakeNode{t: t, epoch: 1, log: l})
	mustPublish(t, old, &fakeNode{t: t, epoch: 1, log: l.copyPrefix(100)})
	seen := mustLook(t, watcherOf(t, p), api.LogHead{})
	if _, err := watcherOf(t, old).Look(t.Context(), seen.Note); !errors.Is(err, ErrBack) {
		t.Errorf("watch a rolled back log: got %v, want ErrBack", err)
	}
}

// A watcher detects a damaged tile, and the publisher's next round succeeds despite it.
func TestAlteredFiles(t *testing.T) {
	t.Parallel()
	l := (&log{}).growTo(t, "", 700)
	for name, size := range map[string]int{"tile/0/001": 300, "tile/0/002.p/188": 600, "tile/1/000.p/2": 512, "tile/entries/002.p/188": 0} {
		for change, alter := range map[string]func([]byte) []byte{
			"a bit": func(raw []byte) []byte { raw[40] ^= 1; return raw }, "cut": func(raw []byte) []byte { return raw[:30] }, "gone": nil,
		} {
			p, node := newPublisher(t), &fakeNode{t: t, epoch: 1, log: l}
			mustPublish(t, p, node)
			seen := mustLook(t, watcherOf(t, p), api.LogHead{})
			file := filepath.Join(p.Dir, "epoch-1", name)
			raw, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if alter == nil {
				err = os.Remove(file)
			} else {
				err = os.WriteFile(file, alter(raw), 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
			if size > 0 {
				if err := watcherOf(t, p).Check(t.Context(), receiptOf(t, l, size)); err == nil || errors.Is(err, ErrOtherLog) {
					t.Errorf("%s, %s: check a receipt: got %v, want an error other than ErrOtherLog", name, change, err)
				}
			}
			node.log = l.copyPrefix(700).growTo(t, "", 701)
			if done := mustPublish(t, p, node); done.Size != 701 {
				t.Errorf("%s, %s: got %+v, want 701 published leaves", name, change, done)
			}
			if now := mustLook(t, watcherOf(t, p), seen.Note); now.New != 1 {
				t.Errorf("%s, %s: got %+v, want one new leaf", name, change, now)
			}
		}
	}
}

// A recovery gives the log a new epoch, which begins with what is left of the old one.
func TestRecovery(t *testing.T) {
	t.Parallel()
	l := (&log{}).growTo(t, "", 5000)
	p := newPublisher(t)
	mustPublish(t, p, &fakeNode{t: t, epoch: 1, log: l})
	seen := mustLook(t, watcherOf(t, p), api.LogHead{})
	// The new nodes have no earlier leaves. A node with an old disk still has the lost ones.
	next := l.copyPrefix(4500).growTo(t, "epoch 2", 4550)
	stale := &fakeNode{t: t, epoch: 1, log: l}
	if done := mustPublish(t, p, stale, &fakeNode{t: t, epoch: 2, log: next, from: 4500}); done.Epoch != 2 || done.Size != 4550 {
		t.Errorf("publish after the recovery: got %+v, want epoch 2 with 4550 leaves", done)
	}
	now := mustLook(t, watcherOf(t, p), seen.Note)
	if r := now.Recovered; r == nil || *r != (Recovered{From: 1, Kept: 4500, Lost: 500}) || now.New != 50 {
		t.Errorf("watch the recovery: got %+v, %+v; want 4500 kept, 500 lost and 50 new leaves", now, r)
	}
	if again := mustLook(t, watcherOf(t, p), now.Note); again.Recovered != nil || again.New != 0 {
		t.Errorf("watch again: got %+v, want no recovery and nothing new", again)
	}
	if err := os.WriteFile(filepath.Join(p.Dir, latestFile), []byte("epoch-1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := watcherOf(t, p).Look(t.Context(), now.Note); !errors.Is(err, ErrBack) {
		t.Errorf("the epoch before: got %v, want ErrBack", err)
	}
}

// Lost leaves are counted from the old epoch's last published head, not from the head that the watcher last saw. That published
// head must not be rolled back.
func TestLossIsCountedFromTheLastPublishedHead(t *testing.T) {
	t.Parallel()
	l := (&log{}).growTo(t, "", 100)
	p := newPublisher(t)
	mustPublish(t, p, &fakeNode{t: t, epoch: 1, log: l})
	seen := mustLook(t, watcherOf(t, p), api.LogHead{})
	early, err := os.ReadFile(filepath.Join(p.Dir, epochDir(1), checkpointFile))
	if err != nil {
		t.Fatal(err)
	}
	mustPublish(t, p, &fakeNode{t: t, epoch: 1, log: l.growTo(t, "", 5000)})
	late := mustLook(t, watcherOf(t, p), seen.Note)
	mustPublish(t, p, &fakeNode{t: t, epoch: 2, log: l.copyPrefix(4500).growTo(t, "epoch 2", 4550)})
	now := mustLook(t, watcherOf(t, p), seen.Note)
	if r := now.Recovered; r == nil || *r != (Recovered{From: 1, Kept: 4500, Lost: 500}) || now.New != 4450 {
		t.Errorf("watch the recovery: got %+v, %+v; want 4500 kept, 500 lost and 4450 new leaves", now, r)
	}
	if err := os.WriteFile(filepath.Join(p.Dir, epochDir(1), checkpointFile), early, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := watcherOf(t, p).Look(t.Context(), late.Note); !errors.Is(err, ErrBack) {
		t.Errorf("the old epoch went back: got %v, want ErrBack", err)
	}
}

// The publisher does not return to an old epoch when the new nodes are down and a node of the old epoch still answers.
func TestPublisherStaysInTheNewestEpoch(t *testing.T) {
	t.Parallel()
	l := (&log{}).growTo(t, "", 100)
	p := newPublisher(t)
	mustPublish(t, p, &fakeNode{t: t, epoch: 1, log: l})
	mustPublish(t, p, &fakeNode{t: t, epoch: 2, log: l.copyPrefix(90).growTo(t, "epoch 2", 95)})
	if _, err := p.Publish(t.Context(), []Node{&fakeNode{t: t, down: true}, &fakeNode{t: t, epoch: 1, log: l.growTo(t, "", 101)}}); !errors.Is(err, ErrSilent) {
		t.Errorf("an epoch that has ended: got %v, want ErrSilent", err)
	}
	if now := mustLook(t, watcherOf(t, p), api.LogHead{}); now.Epoch != 2 || now.Size != 95 {
		t.Errorf("published head: got %+v, want epoch 2 with 95 leaves", now)
	}
}

// Post-quantum witness signatures are long. A head keeps as many as fit, stays readable, and can be extended.
func TestHeadsWithLongSignatures(t *testing.T) {
	t.Parallel()
	var witnesses []*fakeWitness
	for i := range 21 {
		witnesses = append(witnesses, newQuantumWitness(t, fmt.Sprintf("w%d.example", i)))
	}
	l := (&log{}).growTo(t, "", 10)
	node, p := &fakeNode{t: t, epoch: 1, log: l}, newPublisher(t)
	p.Witnesses = policyOf(t, 5, witnesses...)
	for size := 20; size <= 30; size += 10 {
		if done := mustPublish(t, p, node); done.Witnessed < 5 || done.Witnessed == len(witnesses) {
			t.Errorf("publish with 21 witnesses: got %+v, want 5 to 20 signatures", done)
		}
		w := watcherOf(t, p)
		w.Witnesses = p.Witnesses
		mustLook(t, w, api.LogHead{})
		l.growTo(t, "", size)
	}
	p.Witnesses = policyOf(t, len(witnesses), witnesses...)
	if _, err := p.Publish(t.Context(), []Node{node}); !errors.Is(err, ErrWitnesses) {
		t.Errorf("more required signatures than fit: got %v, want ErrWitnesses", err)
	}
}

func TestWitnesses(t *testing.T) {
	t.Parallel()
	one, two, three := newWitness(t, "one.example"), newWitness(t, "two.example"), newWitness(t, "three.example")
	l := (&log{}).growTo(t, "", 10)
	node, p := &fakeNode{t: t, epoch: 1, log: l}, newPublisher(t)
	p.Witnesses = policyOf(t, 2, one, two, three)
	if done := mustPublish(t, p, node); done.Witnessed != 3 || len(done.Silent) != 0 {
		t.Errorf("all witnesses answer: got %+v, want 3 signatures", done)
	}
	three.refuses = true
	l.growTo(t, "", 300)
	if done := mustPublish(t, p, node); done.Witnessed != 2 || len(done.Silent) != 1 || !strings.Contains(done.Silent[0], three.server.URL) {
		t.Errorf("one witness refuses: got %+v, want 2 signatures, and the third reported as silent", done)
	}
	seen := mustLook(t, watcherOf(t, p), api.LogHead{})
	two.refuses = true
	l.growTo(t, "", 400)
	if _, err := p.Publish(t.Context(), []Node{node}); !errors.Is(err, ErrWitnesses) {
		t.Errorf("one of three: got %v, want ErrWitnesses", err)
	}
	if now := mustLook(t, watcherOf(t, p), seen.Note); now.New != 0 {
		t.Errorf("a head was published with too few witnesses: %+v", now)
	}
	// A witness that has signed an unpublished head gets a consistency proof from that head.
	two.refuses, three.refuses = false, false
	if done := mustPublish(t, p, node); done.Witnessed != 3 || done.New != 100 {
		t.Errorf("all witnesses are back: got %+v, want 3 signatures and 100 new leaves", done)
	}
	// A newly added witness signs the head that is already published.
	p.Witnesses = policyOf(t, 2, one, newWitness(t, "five.example"))
	if done := mustPublish(t, p, node); done.Witnessed != 2 || done.New != 0 {
		t.Errorf("add a witness: got %+v, want 2 signatures and nothing new", done)
	}
	if now := mustLook(t, watcherOf(t, p), seen.Note); now.New != 100 {
		t.Errorf("watch with the new witness: got %+v, want 100 new leaves", now)
	}
	strict := watcherOf(t, p)
	strict.Witnesses = policyOf(t, 1, newWitness(t, "four.example"))
	if _, err := strict.Look(t.Context(), api.LogHead{}); !errors.Is(err, ErrWitnesses) {
		t.Errorf("another witness: got %v, want ErrWitnesses", err)
	}
	// No witness signs a forked history.
	copied := newPublisher(t)
	copied.Witnesses = p.Witnesses
	other := &fakeNode{t: t, epoch: 1, log: (&log{}).growTo(t, "copy", 500)}
	if _, err := copied.Publish(t.Context(), []Node{other}); !errors.Is(err, ErrWitnesses) {
		t.Errorf("a copy of the cluster: got %v, want ErrWitnesses", err)
	}
	// The fork's host publishes it without witnesses. A watcher that requires them rejects its receipts.
	copied.Witnesses = nil
	mustPublish(t, copied, other)
	misled := watcherOf(t, copied)
	misled.Witnesses = p.Witnesses
	if err := misled.Check(t.Context(), receiptOf(t, other.log, 500)); !errors.Is(err, ErrWitnesses) {
		t.Errorf("a receipt of a copy: got %v, want ErrWitnesses", err)
	}
	strict.Witnesses = p.Witnesses
	if err := strict.Check(t.Context(), receiptOf(t, l, 400)); err != nil {
		t.Errorf("a receipt of the cluster: got %v, want success", err)
	}
}

func TestReceipts(t *testing.T) {
	t.Parallel()
	l := (&log{}).growTo(t, "", 500)
	p := newPublisher(t)
	mustPublish(t, p, &fakeNode{t: t, epoch: 1, log: l})
	w := watcherOf(t, p)
	later := l.copyPrefix(500).growTo(t, "", 501)
	copied := l.copyPrefix(300).growTo(t, "copy", 400)
	for _, c := range []struct {
		name string
		r    *api.Receipt
		want error
	}{
		{"the newest", receiptOf(t, l, 500), nil}, {"an old one", receiptOf(t, l, 3), nil}, {"one to come", receiptOf(t, later, 501), ErrUnpublished},
		{"of a copy", receiptOf(t, copied, 400), ErrOtherLog}, {"before the copy", receiptOf(t, copied, 300), nil},
		{"of an epoch that is not published", &api.Receipt{Epoch: 2, TreeSize: 1}, ErrUnpublished},
	} {
		if err := w.Check(t.Context(), c.r); !errors.Is(err, c.want) || (c.want == nil) != (err == nil) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}

func TestInvalidLogURLsAndOversizedFiles(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"", "https://", "https://example.com/log?x=1", "http://[::1"} {
		if _, err := At(name, nil); !errors.Is(err, ErrPlace) {
			t.Errorf("%q: got %v, want ErrPlace", name, err)
		}
	}
	endless := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		for _, err := w.Write([]byte("epoch-1\n")); err == nil; _, err = w.Write(slices.Repeat([]byte{'\n'}, 1<<16)) {
		}
	}))
	defer endless.Close()
	place, err := At(endless.URL+"/", endless.Client())
	if err != nil {
		t.Fatal(err)
	}
	w := &Watcher{ClusterID: clusterID, IdentityKey: identity.Public(), Place: place}
	if _, err := w.Look(t.Context(), api.LogHead{}); err == nil || !strings.Contains(err.Error(), "more than 64 bytes") {
		t.Errorf("a file without end: got %v, want an error about the limit of 64 bytes", err)
	}
}
