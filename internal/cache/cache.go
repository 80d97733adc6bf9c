// Package cache stores the results of expensive computations on byte strings, such as parsing a document or verifying its
// signature. Cache only results that never change. The caller must repeat, on every hit, each check that depends on the
// time or on other data.
package cache

import (
	"bytes"
	"hash/maphash"
	"sync"
	"sync/atomic"
)

// ways is the number of entries in one bucket. A lookup compares at most that many entries.
const ways = 8

// Content is the key of an entry. It consists of byte strings, each of which is compared in full. Unused elements are nil.
type Content [5][]byte

// Cache maps content to a result that was computed from that content. It holds a fixed number of entries, and evicts those
// that were not used recently. A hit requires exactly the same bytes, because the hash only selects the bucket.
//
// A Cache is safe for concurrent use, and reads take no lock. A nil Cache is empty and stores nothing.
type Cache[V any] table

// table implements Cache without a type parameter. Go compiles the methods of a generic type again in every package that can
// reach the type, even through private fields, and most of our packages can reach a Cache.
type table struct {
	seed    maphash.Seed
	buckets [][ways]atomic.Pointer[entry]
	limit   int // maximum size of an entry's content in bytes; larger content is not cached
	hits    atomic.Uint64
	misses  atomic.Uint64

	mu      sync.Mutex // guards writes to buckets, and the fields below
	size    int
	evicted uint64
}

type entry struct {
	hash  uint64
	key   Content
	value any
	used  atomic.Bool // read since the last eviction from its bucket
}

// New returns a cache with a capacity of at least the given number of entries, or nil if that number is negative. The
// cache does not store content of more than limit bytes.
func New[V any](entries, limit int) *Cache[V] {
	return (*Cache[V])(newTable(entries, limit))
}

func newTable(entries, limit int) *table {
	if entries < 0 {
		return nil
	}
	buckets := 1
	for buckets*ways < entries {
		buckets *= 2
	}
	return &table{seed: maphash.MakeSeed(), buckets: make([][ways]atomic.Pointer[entry], buckets), limit: limit}
}

// hash returns the hash that selects a bucket. For a long part, it covers only the length, the beginning and the end,
// because hashing everything would cost as much as the comparison. Those bytes are distinctive: a quote identifies its
// enclave at the beginning, and documents end with their signature. Content that was crafted to collide can only evict
// other content.
func (c *table) hash(key *Content) uint64 {
	const (
		maxHashedInFull = 4 << 10
		prefixSize      = 1 << 10
		suffixSize      = 256
		multiplier      = 0x9e3779b97f4a7c15 // 2^64 divided by the golden ratio
	)
	h := uint64(0)
	for _, part := range key {
		n := uint64(len(part))
		if len(part) > maxHashedInFull {
			h = h*multiplier + maphash.Bytes(c.seed, part[:prefixSize])
			part = part[len(part)-suffixSize:]
		}
		h = h*multiplier + maphash.Bytes(c.seed, part) + n
	}
	return h ^ h>>32 // mix the high bits into the low ones, which select the bucket
}

func (k *Content) equal(other *Content) bool {
	for i := range k {
		if !bytes.Equal(k[i], other[i]) {
			return false
		}
	}
	return true
}

// Get returns the value that is cached for exactly this content.
func (c *Cache[V]) Get(key Content) (V, bool) {
	found, ok := (*table)(c).get(key)
	value, _ := found.(V) // the zero value after a miss
	return value, ok
}

func (c *table) get(key Content) (any, bool) {
	if c == nil {
		return nil, false
	}
	h := c.hash(&key)
	bucket := &c.buckets[h%uint64(len(c.buckets))]
	for i := range bucket {
		if e := bucket[i].Load(); e != nil && e.hash == h && e.key.equal(&key) {
			if !e.used.Load() { // avoid a write on every hit, so that processors can share the cache line
				e.used.Store(true)
			}
			c.hits.Add(1)
			return e.value, true
		}
	}
	c.misses.Add(1)
	return nil, false
}

// Put stores a value for the content. It copies the content, so the caller may modify its own slices afterwards.
func (c *Cache[V]) Put(key Content, value V) { (*table)(c).put(key, value) }

func (c *table) put(key Content, value any) {
	if c == nil {
		return
	}
	total := 0
	for _, part := range key {
		total += len(part)
	}
	if total > c.limit {
		return
	}
	e := &entry{hash: c.hash(&key), value: value}
	for i, part := range key {
		e.key[i] = bytes.Clone(part)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	bucket := &c.buckets[e.hash%uint64(len(c.buckets))]
	slotIndex := -1 // the index of a free entry, if the bucket has one
	for i := range bucket {
		switch old := bucket[i].Load(); {
		case old == nil:
			slotIndex = i
		case old.hash == e.hash && old.key.equal(&e.key):
			return // another goroutine has already stored it
		}
	}
	if slotIndex >= 0 {
		c.size++
	} else {
		slotIndex = chooseVictim(bucket, c.evicted) // the number of evictions serves as a start index that varies
		c.evicted++
	}
	bucket[slotIndex].Store(e)
}

// chooseVictim returns the index of the entry to evict from a full bucket, and clears the used flags of all entries. It
// prefers an entry that was not read since the bucket's last eviction. The caller varies startIndex, at which the search
// begins, so that a new entry is not always the first to be evicted.
func chooseVictim(bucket *[ways]atomic.Pointer[entry], startIndex uint64) int {
	found := -1
	for n := range uint64(ways) {
		i := int((startIndex + n) % ways)
		// Swap clears the flag of every entry, so the loop continues after the first unused entry is found.
		if !bucket[i].Load().used.Swap(false) && found < 0 {
			found = i
		}
	}
	if found < 0 { // every entry was used
		found = int(startIndex % ways)
	}
	return found
}

// Stats describes a cache.
type Stats struct {
	Hits, Misses uint64 // lookups since the cache was created
	Evictions    uint64 // entries that were evicted for new ones
	Entries      int    // current number of entries
	Capacity     int    // maximum number of entries; 0 for a disabled cache
}

// Stats returns the counters. They are read one by one, so they are not an atomic snapshot.
func (c *Cache[V]) Stats() Stats { return (*table)(c).stats() }

func (c *table) stats() Stats {
	if c == nil {
		return Stats{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return Stats{
		Hits:      c.hits.Load(),
		Misses:    c.misses.Load(),
		Evictions: c.evicted,
		Entries:   c.size,
		Capacity:  len(c.buckets) * ways,
	}
}
