package cache

import (
	"bytes"

	"fmt"

	"sync"
	"testing"
)

func makeContent(parts ...string) (c Content) {
	for i, p := range parts {
		c[i] = []byte(p)
	}
	return c
}

// A lookup compares all bytes and the boundaries between parts. The hash only selects the bucket.
func TestCacheComparesContent(t *testing.T) {
	t.Parallel()
	c := New[int](8, 1<<20)
	long := bytes.Repeat([]byte("x"), 100<<10)
	c.Put(Content{long}, 1)
	c.Put(makeContent("ab", "c"), 2)
	for i := 0; i < len(long); i += 997 {
		other := bytes.Clone(long)
		other[i]++
		if _, ok := c.Get(Content{other}); ok {
			t.Fatalf("byte %d does not count", i)
		}
	}
	for _, other := range []Content{makeContent("a", "bc"), makeContent("abc"), makeContent("ab", "", "c"), makeContent("ab", "c", "d"), makeContent("ab"), makeContent("", "ab", "c"), {}} {
		if v, ok := c.Get(other); ok {
			t.Errorf("%q found as %d", other, v)
		}
	}
	if v, ok := c.Get(Content{long}); !ok || v != 1 {
		t.Error("the long one is lost")
	}
	if v, ok := c.Get(makeContent("ab", "c")); !ok || v != 2 {
		t.Error("the short one is lost")
	}
}

// TestCacheSpreadsLongContent: long content that differs at its beginning or at its end alone, as quotes and signed documents
// do, does not crowd into one bucket.
func TestCacheSpreadsLongContent(t *testing.T) {
	t.Parallel()
	for _, at := range []int{400, 5000 - 40} {
		c := New[int](1024, 1<<20)
		long := func(i int) Content {
			raw := make([]byte, 5000)
			copy(raw[at:], fmt.Sprint(i))
			return Content{raw}
		}
		for i := range 64 { // in 128 buckets of eight: none overflows
			c.Put(long(i), i)
		}
		for i := range 64 {
			if v, ok := c.Get(long(i)); !ok || v != i {
				t.Errorf("differing at %d: entry %d is lost", at, i)
			}
		}
	}
}

// TestCacheCopies: what a caller does to its bytes afterwards does not reach the entry.
func TestCacheCopies(t *testing.T) {
	t.Parallel()
	c := New[int](8, 100)
	raw := []byte("genuine")
	c.Put(Content{raw}, 1)
	copy(raw, "forgery")
	if _, ok := c.Get(Content{raw}); ok {
		t.Fatal("the entry changed with the caller's bytes")
	}
	if _, ok := c.Get(makeContent("genuine")); !ok {
		t.Fatal("the entry is lost")
	}
}

func TestCacheBounds(t *testing.T) {
	t.Parallel()
	c := New[int](20, 100)
	for i := range 10_000 {
		c.Put(makeContent(fmt.Sprint(i)), i)
		c.Put(makeContent(fmt.Sprint(i)), i)
	}
	s := c.Stats()
	if s.Capacity != 32 || s.Entries > s.Capacity || s.Entries < ways || s.Evictions != uint64(10_000-s.Entries) {
		t.Errorf("Stats = %+v, want capacity 32, at least a bucket of entries, and all others evicted", s)
	}
	c.Put(makeContent(string(make([]byte, 101))), 1)
	if _, ok := c.Get(makeContent(string(make([]byte, 101)))); ok {
		t.Error("kept more than its limit")
	}
	for i := range 10_000 {
		if v, ok := c.Get(makeContent(fmt.Sprint(i))); ok && v != i {
			t.Fatalf("%d found as %d", i, v)
		}
	}
	off := New[int](-1, 100)
	off.Put(makeContent("a"), 1)
	if _, ok := off.Get(makeContent("a")); ok || off.Stats() != (Stats{}) {
		t.Error("a cache that is off remembers")
	}
}

// A stream of entries that are used only once does not evict entries that are used repeatedly.
func TestCacheKeepsWhatIsUsed(t *testing.T) {
	t.Parallel()
	c := New[int](ways, 100)
	c.Put(makeContent("used"), 1)
	for i := range 1000 {
		c.Put(makeContent(fmt.Sprint(i)), i)
		if _, ok := c.Get(makeContent("used")); !ok {
			t.Fatalf("displaced by entry %d", i)
		}
	}
}

// TestCacheConcurrent is for the race detector, and sees that no reader gets a value of other content.
func TestCacheConcurrent(t *testing.T) {
	t.Parallel()
	c := New[int](16, 100)
	var wg sync.WaitGroup
	for worker := range 8 {
		wg.Go(func() {
			for i := range 2000 {
				n := (i*7 + worker) % 64
				if v, ok := c.Get(makeContent(fmt.Sprint(n))); ok && v != n {
					t.Errorf("%d found as %d", n, v)
				}
				c.Put(makeContent(fmt.Sprint(n)), n)
			}
		})
	}
	wg.Wait()
	if s := c.Stats(); s.Hits+s.Misses != 16_000 || s.Entries > s.Capacity {
		t.Errorf("Stats = %+v, want 16000 lookups and entries within the capacity", s)
	}
}

// If all entries of a full bucket are in use, Put still evicts one of them and keeps the new entry.
func TestCacheEvictsWhenAllEntriesAreInUse(t *testing.T) {
	t.Parallel()
	c := New[int](ways, 100)
	for i := range 100 {
		for old := range i {
			c.Get(makeContent(fmt.Sprint(old)))
		}
		c.Put(makeContent(fmt.Sprint(i)), i)
		if v, ok := c.Get(makeContent(fmt.Sprint(i))); !ok || v != i {
			t.Fatalf("entry %d is lost at once", i)
		}
	}
	if s := c.Stats(); s.Entries != ways {
		t.Errorf("Stats = %+v, want %d entries", s, ways)
	}
}
