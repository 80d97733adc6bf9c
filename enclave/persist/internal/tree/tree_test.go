package tree

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// memoryPages keeps pages, and knows which are in use.
type memoryPages struct {
	pages map[[16]byte][]byte
	gone  map[[16]byte]bool // freed: nobody may read them
	reads int
}

func newMemory() *memoryPages {
	return &memoryPages{pages: map[[16]byte][]byte{}, gone: map[[16]byte]bool{}}
}

var errGone = errors.New("a page that was freed, or never written")

func (m *memoryPages) Read(_ context.Context, r *Ref) ([]byte, error) {
	m.reads++
	raw, ok := m.pages[r.ID]
	if !ok || m.gone[r.ID] {
		return nil, errGone
	}
	return bytes.Clone(raw), nil
}

func (m *memoryPages) Write(content []byte) (r Ref, err error) {
	_, err = rand.Read(r.ID[:])
	paddedSize := (len(content) + PageSize - 1) / PageSize * PageSize
	r.Pages, r.At = uint16(paddedSize/PageSize), 1<<39+uint64(len(m.pages))
	m.pages[r.ID] = append(bytes.Clone(content), make([]byte, paddedSize-len(content))...)
	return r, err
}

// commitTree writes t, frees what it no longer needs and opens it again.
func (m *memoryPages) commitTree(t testing.TB, tree *Tree, cache *Cache) *Tree {
	t.Helper()
	root, err := tree.Flush(m)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range tree.Freed() {
		if m.gone[r.ID] {
			t.Fatal("a page was freed twice")
		}
		m.gone[r.ID] = true
	}
	cache.Forget(tree.Freed())
	return Open(m, cache, root)
}

func (m *memoryPages) countLivePages() int { return len(m.pages) - len(m.gone) }

func readContents(t testing.TB, tree *Tree, from string) string {
	t.Helper()
	var list []string
	err := tree.Ascend(t.Context(), []byte(from), func(key []byte, v Value) bool {
		data, err := v.Bytes(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		list = append(list, fmt.Sprintf("%s=%d:%.9s", key, len(data), data))
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(list, " ")
}

func renderModel(model map[string]string, from string) string {
	var list []string
	for _, k := range slices.Sorted(maps.Keys(model)) {
		if k >= from {
			list = append(list, fmt.Sprintf("%s=%d:%.9s", k, len(model[k]), model[k]))
		}
	}
	return strings.Join(list, " ")
}

// TestModel compares a tree with a map over random changes, and finds that no page is lost, used after it was freed, or freed
// twice.
func TestModel(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		m, cache, model := newMemory(), NewCache(rapid.SampledFrom([]int{0, 1 << 14, 1 << 22}).Draw(rt, "cache")), map[string]string{}
		tree := Open(m, cache, Ref{})
		width := rapid.SampledFrom([]int{3, 40, 600, MaxKey}).Draw(rt, "width")
		key := rapid.Custom(func(rt *rapid.T) string {
			k := fmt.Sprintf("%04d", rapid.IntRange(0, 700).Draw(rt, "key"))
			return k + strings.Repeat("x", max(0, width-len(k)))
		})
		change := func(rt *rapid.T, k string, put bool, size int) {
			if !put {
				found, err := tree.Delete(t.Context(), []byte(k))
				if _, was := model[k]; err != nil || found != was {
					rt.Fatalf("deleting %.9s: %v, %v", k, found, err)
				}
				delete(model, k)
				return
			}
			model[k] = strings.Repeat(string(rune('a'+size%26)), size)
			if err := tree.Put(t.Context(), []byte(k), []byte(model[k])); err != nil {
				rt.Fatal(err)
			}
		}
		rt.Repeat(map[string]func(*rapid.T){
			"some": func(rt *rapid.T) {
				for range rapid.IntRange(1, 60).Draw(rt, "n") {
					change(rt, key.Draw(rt, "k"), rapid.IntRange(0, 2).Draw(rt, "put") > 0, rapid.SampledFrom([]int{0, 1, 90, maxInline, maxInline + 1, 5000, 20000}).Draw(rt, "size"))
				}
			},
			"in order": func(rt *rapid.T) {
				first := rapid.IntRange(0, 600).Draw(rt, "first")
				for i := range 100 {
					change(rt, fmt.Sprintf("%04d", first+i), true, 300)
				}
			},
			"delete many": func(rt *rapid.T) {
				for _, k := range slices.Sorted(maps.Keys(model)) {
					if rapid.IntRange(0, 9).Draw(rt, "keep") > 0 {
						change(rt, k, false, 0)
					}
				}
			},
			"commit": func(rt *rapid.T) { tree = m.commitTree(t, tree, cache) },
			"move": func(rt *rapid.T) {
				for next := []byte(""); next != nil; {
					var err error
					if next, err = tree.Move(t.Context(), next, 3, func(r *Ref) bool { return r.At%3 == 0 }); err != nil {
						rt.Fatal(err)
					}
				}
			},
			"abort": func(rt *rapid.T) {
				before := tree.Snapshot()
				want := renderModel(model, "")
				for range 20 {
					change(rt, key.Draw(rt, "k"), rapid.Bool().Draw(rt, "put"), 700)
				}
				if got := readContents(t, before, ""); got != want {
					rt.Fatalf("a snapshot has changed: %s", got)
				}
			},
			"": func(rt *rapid.T) {
				from := key.Draw(rt, "from")
				if got, want := readContents(t, tree, from), renderModel(model, from); got != want {
					rt.Fatalf("from %.9s: %s\nwant %s", from, got, want)
				}
				k := key.Draw(rt, "get")
				v, found, err := tree.Get(t.Context(), []byte(k))
				if want, ok := model[k]; err != nil || ok != found || (ok && v.Len() != len(want)) {
					rt.Fatalf("get %.9s: %v, %v", k, found, err)
				}
			},
		})
		tree = m.commitTree(t, tree, cache)
		seen := 0
		f, err := tree.Walk(t.Context(), func(*Ref) bool { seen++; return true })
		if err != nil || f.Entries != int64(len(model)) || seen != m.countLivePages() {
			rt.Fatalf("%d entries, want %d; %d pages are reached and %d in use (%v)", f.Entries, len(model), seen, m.countLivePages(), err)
		}
	})
}

// Pages are at least 90 % full after ordered inserts, and 60 % after scattered ones.
func TestShape(t *testing.T) {
	t.Parallel()
	for name, next := range map[string]func(i int) int{"in order": func(i int) int { return i }, "mixed": func(i int) int { return i * 7919 % 50000 }} {
		m, cache := newMemory(), NewCache(1<<26)
		tree := Open(m, cache, Ref{})
		for i := range 50000 {
			if err := tree.Put(t.Context(), fmt.Appendf(nil, "key/%08d", next(i)), []byte("a value of some bytes")); err != nil {
				t.Fatal(err)
			}
		}
		tree = m.commitTree(t, tree, cache)
		content := 50000 * (entryHeaderSize + 12 + 21)
		pages := 0
		for id, raw := range m.pages {
			if !m.gone[id] {
				pages += len(raw) / PageSize
			}
		}
		if full := float64(content) / float64(pages*PageSize); (name == "in order" && full < 0.9) || full < 0.6 {
			t.Errorf("%s: pages are filled by %.2f", name, full)
		}
		// The tree shrinks when nearly all entries are deleted.
		for i := range 50000 {
			if i%5000 != 0 {
				if _, err := tree.Delete(t.Context(), fmt.Appendf(nil, "key/%08d", i)); err != nil {
					t.Fatal(err)
				}
			}
		}
		m.commitTree(t, tree, cache)
		if m.countLivePages() > 3 {
			t.Errorf("%s: ten entries take %d pages", name, m.countLivePages())
		}
	}
}

// The cache stays within its size during a large scan, and serves recently used nodes without a read.
func TestCacheIsBounded(t *testing.T) {
	t.Parallel()
	m, cache := newMemory(), NewCache(1<<18)
	tree := Open(m, cache, Ref{})
	for i := range 20000 {
		if err := tree.Put(t.Context(), fmt.Appendf(nil, "%08d", i), make([]byte, 100)); err != nil {
			t.Fatal(err)
		}
	}
	tree = m.commitTree(t, tree, cache)
	readContents(t, tree, "")
	if n := cache.Size(); n > 1<<18 || n < 1<<17 {
		t.Errorf("the cache has %d bytes", n)
	}
	if _, _, err := tree.Get(t.Context(), []byte("00000007")); err != nil {
		t.Fatal(err)
	}
	before := m.reads
	if _, found, err := tree.Get(t.Context(), []byte("00000007")); !found || err != nil || m.reads != before {
		t.Errorf("a cached Get = %v, %v with %d reads; want the key without a read", found, err, m.reads-before)
	}
}

// An unreadable page fails each operation that needs it, and leaves the tree unchanged.
func TestReadErrors(t *testing.T) {
	t.Parallel()
	m := newMemory()
	tree := Open(m, NewCache(0), Ref{})
	for i := range 2000 {
		if err := tree.Put(t.Context(), fmt.Appendf(nil, "%08d", i), make([]byte, 100)); err != nil {
			t.Fatal(err)
		}
	}
	tree = m.commitTree(t, tree, &Cache{})
	n, err := tree.loadNode(t.Context(), &tree.root)
	if err != nil {
		t.Fatal(err)
	}
	lost := n.children[1].ref.ID
	first := n.keys[0]
	m.gone[lost] = true
	_, _, getErr := tree.Get(t.Context(), first)
	_, delErr := tree.Delete(t.Context(), first)
	for name, err := range map[string]error{
		"get": getErr, "delete": delErr, "put": tree.Put(t.Context(), first, nil),
		"ascend": tree.Ascend(t.Context(), nil, func([]byte, Value) bool { return true }),
	} {
		if !errors.Is(err, errGone) {
			t.Errorf("%s = %v, want errGone", name, err)
		}
	}
	if _, err := tree.Walk(t.Context(), func(*Ref) bool { return true }); !errors.Is(err, errGone) {
		t.Errorf("walk: %v", err)
	}
	left := 2000 // the deletions below shrink the unreadable leaf's neighbours, which cannot merge with it
	for i := range 2000 {
		if key := fmt.Appendf(nil, "%08d", i); i%30 > 0 && (bytes.Compare(key, first) < 0 || bytes.Compare(key, n.keys[1]) >= 0) {
			if _, err := tree.Delete(t.Context(), key); err != nil {
				t.Fatal(err)
			}
			left--
		}
	}
	m.gone[lost] = false
	count := 0
	if err := tree.Ascend(t.Context(), nil, func([]byte, Value) bool { count++; return true }); err != nil || count != left || left > 200 {
		t.Errorf("%d entries, %v", count, err)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte{})
	m := newMemory()
	tree := Open(m, NewCache(0), Ref{})
	for i := range 300 {
		if err := tree.Put(context.Background(), fmt.Appendf(nil, "%08d", i), make([]byte, i*10)); err != nil {
			f.Fatal(err)
		}
	}
	if _, err := tree.Flush(m); err != nil {
		f.Fatal(err)
	}
	for _, raw := range m.pages {
		if len(raw) <= maxNodeSize {
			f.Add(raw)
		}
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		n, err := decode(raw)
		if err != nil {
			return
		}
		again := n.encode()
		if !bytes.Equal(again, raw[:len(again)]) || len(bytes.Trim(raw[len(again):], "\x00")) > 0 {
			t.Fatalf("%x is read and written as %x", raw, again)
		}
	})
}

// One call of Move relocates only a few large values, however many a leaf refers to. An unreadable value stays in place.
func TestMoveKeepsToItsBudget(t *testing.T) {
	t.Parallel()
	const entries = 400 // in several leaves
	m, cache := newMemory(), NewCache(0)
	tree := Open(m, cache, Ref{})
	for i := range entries {
		if err := tree.Put(t.Context(), fmt.Appendf(nil, "%03d", i), make([]byte, 5*PageSize)); err != nil {
			t.Fatal(err)
		}
	}
	tree = m.commitTree(t, tree, cache)
	var lost Ref
	if err := tree.Ascend(t.Context(), []byte("077"), func(_ []byte, v Value) bool { lost = v.v.overflow.ref; return false }); err != nil {
		t.Fatal(err)
	}
	m.gone[lost.ID] = true
	steps, failed, moved := 0, 0, 0
	for next := []byte(""); next != nil; steps++ {
		var err error
		if next, err = tree.Move(t.Context(), next, 16, func(r *Ref) bool { return r.Pages == 5 }); errors.Is(err, errGone) {
			failed++
		} else if err != nil {
			t.Fatal(err)
		}
		pages := 0
		for _, r := range tree.Freed() {
			pages += int(r.Pages)
			if r.Pages == 5 {
				moved++
			}
		}
		if pages > 16+5+2*3 {
			t.Fatalf("one step moves %d pages", pages)
		}
		m.gone[lost.ID] = false
		tree = m.commitTree(t, tree, cache)
		m.gone[lost.ID] = true
	}
	if failed != 1 || moved != entries-1 {
		t.Errorf("%d steps, %d failed, %d values moved", steps, failed, moved)
	}
	delete(m.gone, lost.ID)
	nodes := m.countLivePages() - entries
	if _, err := tree.Move(t.Context(), nil, 1<<20, func(r *Ref) bool { return r.Pages != 5 }); err != nil || len(tree.Freed()) != nodes {
		t.Errorf("%d nodes of %d have moved (%v)", len(tree.Freed()), nodes, err)
	}
	tree = m.commitTree(t, tree, cache)
	if next, err := tree.Move(t.Context(), nil, 1<<20, func(*Ref) bool { return false }); next != nil || err != nil || len(tree.Freed()) > 0 {
		t.Errorf("nothing has to move: %d pages did (%v)", len(tree.Freed()), err)
	}
	if f, err := tree.Walk(t.Context(), func(*Ref) bool { return true }); err != nil || f.Entries != entries || f.Values != entries {
		t.Errorf("Walk after the moves = %+v, %v; want 400 entries and values", f, err)
	}
}

// The decoder accepts well-formed nodes, and rejects each kind of malformed one.
func TestMalformedNodes(t *testing.T) {
	t.Parallel()
	leaf := func(count byte, entries ...string) []byte {
		raw := []byte{kindLeaf, 0, count}
		for _, key := range entries { // with the value "v"
			raw = append(append(raw, 0, byte(len(key)), 0, 0, 0, 1), key+"v"...)
		}
		return raw
	}
	// far is a leaf with one entry, whose value is stored in separate pages.
	far := append([]byte{kindLeaf, 0, 1, 0, 1, 0x80, 0, 16, 0, 'k'}, make([]byte, RefSize)...)
	inner := func(count byte, keys ...string) []byte {
		raw := append([]byte{kindInner, 0, count}, make([]byte, RefSize)...)
		for _, key := range keys {
			raw = append(append(append(raw, 0, byte(len(key))), key...), make([]byte, RefSize)...)
		}
		return raw
	}
	for name, raw := range map[string][]byte{
		"empty leaf": leaf(0), "leaf": leaf(2, "a", "b"), "zeros behind": append(leaf(1, "a"), 0, 0), "far": far,
		"one child": inner(0), "inner": inner(2, "a", "b"),
	} {
		if _, err := decode(raw); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	for name, raw := range map[string][]byte{
		"nothing": {}, "cut head": {kindLeaf, 0}, "another kind": {3, 0, 0}, "too long": make([]byte, maxNodeSize+1), "an empty key": leaf(1, ""),
		"keys out of order": leaf(2, "b", "a"), "a key twice": leaf(2, "a", "a"), "fewer entries": leaf(3, "a", "b"), "more entries": leaf(1, "a", "b"),
		"a value cut": leaf(1, "a")[:10], "a far value cut": far[:len(far)-1], "many entries": leaf(200, "a"),
		"no child": inner(0)[:RefSize], "a child cut": inner(1, "a")[:len(inner(1, "a"))-1], "half a size": inner(1, "a")[:nodeHeaderSize+RefSize+1],
		"inner keys out of order": inner(2, "b", "a"), "an empty inner key": inner(1, ""),
	} {
		if _, err := decode(raw); !errors.Is(err, ErrNode) {
			t.Errorf("%s: decode = %v, want ErrNode", name, err)
		}
	}
}
