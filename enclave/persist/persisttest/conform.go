package persisttest

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
)

// ConformTable checks what package persist relies on in a [persist.Table]. Each call of open stands for another host with the
// same stores, and may return the same Table. Each run uses new store names, so other tests may share the database.
func ConformTable(t *testing.T, open func(testing.TB) persist.Table) {
	for _, c := range []struct {
		name string
		run  func(*testing.T, suite)
	}{
		{"nothing there", testNothing},
		{"versions", testVersions},
		{"pages", testPages},
		{"sizes", testSizes},
		{"conflicts change nothing", testConflicts},
		{"unused pages stay for a while", testUnused},
		{"stores are apart", testStoresApart},
		{"removed stores", testRemove},
		{"callers keep their memory", testMemory},
		{"ended contexts", testEnded},
		{"one winner for each version", testWinners},
		{"readers see whole versions", testReaders},
		{"one founder", testConcurrentCreation},
		{"several stores in one step", testJoint},
	} {
		t.Run(c.name, func(t *testing.T) { c.run(t, suite{open: open, store: strings.ToLower("conform-" + rand.Text())}) })
	}
}

type suite struct {
	open  func(testing.TB) persist.Table
	store string
}

func newPage(data []byte) persist.Page {
	p := persist.Page{Data: data}
	rand.Read(p.ID[:])
	return p
}

func randomPage(size int) persist.Page {
	data := make([]byte, size)
	rand.Read(data)
	return newPage(data)
}

func idsOf(pages []persist.Page) []persist.PageID {
	ids := make([]persist.PageID, len(pages))
	for i, p := range pages {
		ids[i] = p.ID
	}
	return ids
}

// version makes a commit whose head says who wrote it.
func version(n uint64, who string, pages ...persist.Page) *persist.Commit {
	return &persist.Commit{Head: persist.Head{Version: n, Sealed: fmt.Appendf(nil, "%s/%d", who, n)}, Pages: pages}
}

func commit(t *testing.T, table persist.Table, store string, c *persist.Commit) {
	t.Helper()
	if err := table.Commit(t.Context(), store, c); err != nil {
		t.Fatalf("version %d: %v", c.Head.Version, err)
	}
}

func wantHead(t *testing.T, table persist.Table, store string, ask uint64, want persist.Head) {
	t.Helper()
	got, err := table.Head(t.Context(), store, ask)
	if err != nil {
		t.Fatalf("head %d: %v", ask, err)
	}
	if got.Version != want.Version || !bytes.Equal(got.Sealed, want.Sealed) {
		t.Fatalf("head %d is version %d, %.40q; want %d, %.40q", ask, got.Version, got.Sealed, want.Version, want.Sealed)
	}
}

func wantPages(t *testing.T, table persist.Table, store string, ids []persist.PageID, want [][]byte) {
	t.Helper()
	got, err := table.Pages(t.Context(), store, ids)
	if err != nil {
		t.Fatal(err)
	}
	if len(got) != len(want) {
		t.Fatalf("%d pages for %d ids", len(got), len(ids))
	}
	for i := range want {
		if (got[i] == nil) != (want[i] == nil) || !bytes.Equal(got[i], want[i]) {
			t.Fatalf("page %d of %d has %d bytes (nil: %t) or others than the %d that were stored (nil: %t)",
				i, len(ids), len(got[i]), got[i] == nil, len(want[i]), want[i] == nil)
		}
	}
}

func testNothing(t *testing.T, s suite) {
	table := s.open(t)
	wantHead(t, table, s.store, 0, persist.Head{})
	wantHead(t, table, s.store, 7, persist.Head{})
	wantPages(t, table, s.store, nil, nil)
	wantPages(t, table, s.store, []persist.PageID{{1}, {2}}, [][]byte{nil, nil})
	if err := table.Remove(t.Context(), s.store); err != nil {
		t.Fatalf("removing what is not there: %v", err)
	}
}

func testVersions(t *testing.T, s suite) {
	a, b := s.open(t), s.open(t)
	const versions = 5
	for n := range uint64(versions) {
		table := a
		if n%2 == 1 {
			table = b
		}
		commit(t, table, s.store, version(n+1, "me"))
		wantHead(t, a, s.store, 0, version(n+1, "me").Head)
		wantHead(t, b, s.store, 0, version(n+1, "me").Head)
	}
	for n := range uint64(versions) {
		wantHead(t, b, s.store, n+1, version(n+1, "me").Head)
	}
	for _, n := range []uint64{versions + 1, 1 << 62, 1<<64 - 1} {
		wantHead(t, a, s.store, n, persist.Head{})
	}
}

func testPages(t *testing.T, s suite) {
	a, b := s.open(t), s.open(t)
	const count = 1500 // more than one query fetches
	pages := make([]persist.Page, count)
	for i := range pages {
		pages[i] = randomPage(1 + i)
	}
	commit(t, a, s.store, version(1, "me", pages[:1000]...))
	commit(t, b, s.store, version(2, "me", pages[1000:]...))

	ids, want := idsOf(pages), make([][]byte, count)
	for i, p := range pages {
		want[count-1-i] = p.Data
	}
	slices.Reverse(ids)
	wantPages(t, a, s.store, ids, want)
	wantPages(t, b, s.store, ids, want)

	// Request a missing page, and another page twice.
	wantPages(t, b, s.store, []persist.PageID{ids[3], {}, ids[0], ids[3]}, [][]byte{want[3], nil, want[0], want[3]})
}

func testSizes(t *testing.T, s suite) {
	table := s.open(t)
	pages := []persist.Page{newPage([]byte{}), randomPage(1), newPage(make([]byte, 5000)), randomPage(persist.MaxPage), randomPage(persist.MaxPage),
		randomPage(persist.MaxPage), randomPage(persist.MaxPage), randomPage(persist.MaxPage), randomPage(9)}
	c := version(1, "me", pages...)
	c.Head.Sealed = randomPage(persist.MaxHead).Data
	commit(t, table, s.store, c)
	wantHead(t, table, s.store, 0, c.Head)
	want := make([][]byte, len(pages))
	for i, p := range pages {
		want[i] = p.Data
	}
	wantPages(t, table, s.store, idsOf(pages), want)
}

func testConflicts(t *testing.T, s suite) {
	a, b := s.open(t), s.open(t)
	refuse := func(n uint64) {
		t.Helper()
		c := version(n, "late", randomPage(100))
		if err := b.Commit(t.Context(), s.store, c); !errors.Is(err, persist.ErrConflict) {
			t.Fatalf("version %d: got %v, want ErrConflict", n, err)
		}
		wantPages(t, a, s.store, idsOf(c.Pages), [][]byte{nil})
	}
	for _, n := range []uint64{0, 2, 3, 1 << 63, 1<<64 - 1} {
		refuse(n)
	}
	wantHead(t, a, s.store, 0, persist.Head{})
	commit(t, a, s.store, version(1, "me"))
	commit(t, a, s.store, version(2, "me"))
	for _, n := range []uint64{0, 1, 2, 4, 5, 1<<64 - 1} {
		refuse(n)
	}
	wantHead(t, b, s.store, 0, version(2, "me").Head)
	wantHead(t, b, s.store, 1, version(1, "me").Head)
	// The same applies to a repeated commit.
	c := version(3, "me", randomPage(10))
	commit(t, a, s.store, c)
	if err := a.Commit(t.Context(), s.store, c); !errors.Is(err, persist.ErrConflict) {
		t.Fatalf("the same commit again: got %v, want ErrConflict", err)
	}
}

func testUnused(t *testing.T, s suite) {
	a, b := s.open(t), s.open(t)
	pages := make([]persist.Page, 600)
	for i := range pages {
		pages[i] = randomPage(20)
	}
	commit(t, a, s.store, version(1, "me", pages...))
	for n := range uint64(3) {
		c := version(n+2, "me", randomPage(20))
		c.Unused = idsOf(pages[n*200 : (n+1)*200])
		commit(t, a, s.store, c)
	}
	want := make([][]byte, len(pages))
	for i, p := range pages {
		want[i] = p.Data
	}
	wantPages(t, b, s.store, idsOf(pages), want)
	wantHead(t, b, s.store, 1, version(1, "me").Head)
}

func testStoresApart(t *testing.T, s suite) {
	table := s.open(t)
	page := randomPage(30)
	other := page
	other.Data = []byte("another store's page may have the same id")
	names := []string{s.store, s.store + "-2", s.store + "_", s.store[:len(s.store)-1]}
	commit(t, table, names[0], version(1, "first", page))
	for _, name := range names[1:] {
		wantHead(t, table, name, 0, persist.Head{})
		wantPages(t, table, name, []persist.PageID{page.ID}, [][]byte{nil})
	}
	commit(t, table, names[1], version(1, "second", other))
	c := version(2, "second")
	c.Unused = []persist.PageID{page.ID}
	commit(t, table, names[1], c)
	wantPages(t, table, names[0], []persist.PageID{page.ID}, [][]byte{page.Data})
	wantPages(t, table, names[1], []persist.PageID{page.ID}, [][]byte{other.Data})
	if err := table.Remove(t.Context(), names[1]); err != nil {
		t.Fatal(err)
	}
	wantHead(t, table, names[0], 0, version(1, "first").Head)
	wantPages(t, table, names[0], []persist.PageID{page.ID}, [][]byte{page.Data})
}

func testRemove(t *testing.T, s suite) {
	a, b := s.open(t), s.open(t)
	pages := make([]persist.Page, 1200)
	for i := range pages {
		pages[i] = randomPage(10)
	}
	commit(t, a, s.store, version(1, "old", pages...))
	c := version(2, "old")
	c.Unused = idsOf(pages[:700])
	commit(t, a, s.store, c)
	if err := b.Remove(t.Context(), s.store); err != nil {
		t.Fatal(err)
	}
	gone := func() {
		t.Helper()
		for n := range uint64(3) {
			wantHead(t, a, s.store, n, persist.Head{})
		}
		wantPages(t, a, s.store, idsOf(pages), make([][]byte, len(pages)))
	}
	gone()
	if err := a.Commit(t.Context(), s.store, version(3, "old")); !errors.Is(err, persist.ErrConflict) {
		t.Fatalf("a commit to a removed store: got %v, want ErrConflict", err)
	}
	gone()
	commit(t, a, s.store, version(1, "new", pages[0]))
	wantHead(t, b, s.store, 0, version(1, "new").Head)
	wantHead(t, b, s.store, 2, persist.Head{})
	wantPages(t, b, s.store, idsOf(pages[:2]), [][]byte{pages[0].Data, nil})
}

func testMemory(t *testing.T, s suite) {
	table := s.open(t)
	c := version(1, "me", randomPage(50))
	head, page := slices.Clone(c.Head.Sealed), slices.Clone(c.Pages[0].Data)
	commit(t, table, s.store, c)
	clear(c.Head.Sealed)
	clear(c.Pages[0].Data)
	ids := idsOf(c.Pages)
	for range 2 {
		wantHead(t, table, s.store, 0, persist.Head{Version: 1, Sealed: head})
		wantPages(t, table, s.store, ids, [][]byte{page})
		got, err := table.Head(t.Context(), s.store, 0)
		if err != nil {
			t.Fatal(err)
		}
		pages, err := table.Pages(t.Context(), s.store, ids)
		if err != nil {
			t.Fatal(err)
		}
		clear(got.Sealed)
		clear(pages[0])
	}
}

func testEnded(t *testing.T, s suite) {
	table := s.open(t)
	commit(t, table, s.store, version(1, "me", newPage([]byte("page"))))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := table.Head(ctx, s.store, 0); !errors.Is(err, context.Canceled) {
		t.Errorf("Head: got %v, want the end of the context", err)
	}
	if _, err := table.Pages(ctx, s.store, []persist.PageID{{1}}); !errors.Is(err, context.Canceled) {
		t.Errorf("Pages: got %v, want the end of the context", err)
	}
	if err := table.Commit(ctx, s.store, version(2, "me")); !errors.Is(err, context.Canceled) {
		t.Errorf("Commit: got %v, want the end of the context", err)
	}
	wantHead(t, table, s.store, 0, version(1, "me").Head)
}

// testWinners commits concurrently from several hosts. Each version is acknowledged to exactly one writer.
func testWinners(t *testing.T, s suite) {
	const hosts, each, versions = 4, 4, 150
	won := make([][]string, versions+1) // by version: the writers that got an acknowledgement
	var mu sync.Mutex
	var conflicts atomic.Int64
	var all sync.WaitGroup
	for h := range hosts {
		table := s.open(t)
		for g := range each {
			all.Go(func() {
				who := fmt.Sprintf("host %d/%d", h, g)
				for next := uint64(1); next <= versions; {
					c := version(next, who, newPage(fmt.Appendf(nil, "%s/%d", who, next)))
					err := table.Commit(t.Context(), s.store, c)
					switch {
					case err == nil:
						mu.Lock()
						won[next] = append(won[next], who)
						mu.Unlock()
						next++
					case errors.Is(err, persist.ErrConflict):
						conflicts.Add(1)
						head, err := table.Head(t.Context(), s.store, 0)
						if err != nil || head.Version < next {
							t.Errorf("after a conflict about version %d the newest is %d, %v", next, head.Version, err)
							return
						}
						next = head.Version + 1
					default:
						t.Errorf("version %d: %v", next, err)
						return
					}
				}
			})
		}
	}
	all.Wait()
	if t.Failed() {
		return
	}
	table := s.open(t)
	wantHead(t, table, s.store, 0, version(versions, won[versions][0]).Head)
	for n := uint64(1); n <= versions; n++ {
		if len(won[n]) != 1 {
			t.Fatalf("version %d was acknowledged to %d writers: %q", n, len(won[n]), won[n])
		}
		wantHead(t, table, s.store, n, version(n, won[n][0]).Head)
	}
	if conflicts.Load() == 0 {
		t.Error("nobody was ever too late: this tested nothing")
	}
}

// testReaders reads while others commit. A reader that sees a head must find all its pages.
func testReaders(t *testing.T, s suite) {
	writer, reader := s.open(t), s.open(t)
	const versions, width = 60, 8
	// The head of each version lists the ids of its pages, and each page says its version.
	make1 := func(n uint64) *persist.Commit {
		c := &persist.Commit{Head: persist.Head{Version: n}}
		for range width {
			p := newPage(binary.BigEndian.AppendUint64(nil, n))
			c.Pages, c.Head.Sealed = append(c.Pages, p), append(c.Head.Sealed, p.ID[:]...)
		}
		return c
	}
	previous := make1(1)
	commit(t, writer, s.store, previous)
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() {
		for n := uint64(2); n <= versions; n++ {
			c := make1(n)
			c.Unused = idsOf(previous.Pages)
			if err := writer.Commit(t.Context(), s.store, c); err != nil {
				t.Errorf("version %d: %v", n, err)
				return
			}
			previous = c
		}
	})
	for seen := uint64(0); seen < versions && !t.Failed(); {
		head, err := reader.Head(t.Context(), s.store, 0)
		if err != nil {
			t.Fatal(err)
		}
		if head.Version < seen {
			t.Fatalf("version %d is the newest after %d was", head.Version, seen)
		}
		seen = head.Version
		var ids []persist.PageID
		var want [][]byte
		for id := range slices.Chunk(head.Sealed, 16) {
			ids, want = append(ids, persist.PageID(id)), append(want, binary.BigEndian.AppendUint64(nil, seen))
		}
		wantPages(t, reader, s.store, ids, want)
	}
}

// testConcurrentCreation creates the same store concurrently.
func testConcurrentCreation(t *testing.T, s suite) {
	const founders = 12
	table := s.open(t)
	var first atomic.Int64
	var all sync.WaitGroup
	for i := range founders {
		all.Go(func() {
			switch err := table.Commit(t.Context(), s.store, version(1, fmt.Sprint(i), randomPage(10))); {
			case err == nil:
				first.Add(1)
			case !errors.Is(err, persist.ErrConflict):
				t.Error(err)
			}
		})
	}
	all.Wait()
	if n := first.Load(); n != 1 {
		t.Fatalf("%d of %d were told that they founded the store", n, founders)
	}
}

// testJoint commits several stores together, from hosts that share one of the stores.
func testJoint(t *testing.T, s suite) {
	joint := func(table persist.Table) persist.Joint {
		j, ok := table.(persist.Joint)
		if !ok {
			t.Skip("SKIPPED: this Table takes one store at a time")
		}
		return j
	}
	table, common, own := joint(s.open(t)), s.store, func(i int) string { return fmt.Sprintf("%s-%d", s.store, i) }
	one := func(store string, n uint64, pages ...persist.Page) persist.StoreCommit {
		return persist.StoreCommit{Store: store, Commit: version(n, store, pages...)}
	}
	page := randomPage(persist.MaxPage)
	if err := table.CommitAll(t.Context(), []persist.StoreCommit{one(common, 1), one(own(0), 1, page), one(own(1), 1, page, randomPage(persist.MaxPage))}); err != nil {
		t.Fatal(err)
	}
	wantPages(t, table, own(0), []persist.PageID{page.ID}, [][]byte{page.Data})
	wantPages(t, table, common, []persist.PageID{page.ID}, [][]byte{nil})
	err := table.CommitAll(t.Context(), []persist.StoreCommit{one(common, 2), one(own(0), 3), one(own(1), 2), one(own(2), 2)})
	refused, ok := errors.AsType[*persist.Refused](err)
	if !ok || !errors.Is(err, persist.ErrConflict) || !slices.Equal(refused.Stores, []string{own(0), own(2)}) {
		t.Fatalf("two of four versions do not follow: %v", err)
	}
	for _, store := range []string{common, own(0), own(1)} {
		wantHead(t, table, store, 0, version(1, store).Head)
	}

	const hosts, rounds = 4, 20
	var all sync.WaitGroup
	for h := range hosts {
		table := joint(s.open(t))
		all.Go(func() {
			for n := uint64(1); n <= rounds; {
				head, err := table.Head(t.Context(), common, 0)
				if err == nil {
					err = table.CommitAll(t.Context(), []persist.StoreCommit{one(common, head.Version+1), one(own(10+h), n), one(own(20+h), n)})
				}
				if err == nil {
					n++
				} else if refused, ok := errors.AsType[*persist.Refused](err); !ok || !slices.Equal(refused.Stores, []string{common}) {
					t.Errorf("host %d, version %d: %v", h, n, err)
					return
				}
			}
		})
	}
	all.Wait()
	if head, err := table.Head(t.Context(), common, 0); err != nil || head.Version != hosts*rounds+1 {
		t.Errorf("the common store has version %d after %d commits, %v", head.Version, hosts*rounds+1, err)
	}
}
