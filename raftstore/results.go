package raftstore

import (
	"cmp"
	"slices"
	"sync"
)

// maxResultsPerHash bounds the results kept for one entry hash. There are several only if identical entries are in the log,
// from this or other servers. The limit is enough for all submitters that can be waiting here.
const maxResultsPerHash = maxPending

// resultTracker keeps the results of Apply for locally submitted entries until their submitters collect them. The leader
// reports an entry's position, and the tracker verifies that the entry applied there has the submitted bytes.
type resultTracker struct {
	mu      sync.Mutex
	watches map[[32]byte]*resultWatch // by the SHA-256 of the entry
}

type resultWatch struct {
	submitters int             // number of submitters that are watching this hash
	found      []indexedResult // sorted by index; a result stays until its submitter takes it
	dropped    bool            // some results were evicted
}

type indexedResult struct {
	index, term uint64
	result      any
}

// watchHash starts keeping the results of entries with this hash, until the caller calls unwatch.
func (r *resultTracker) watchHash(hash [32]byte) (unwatch func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.watches == nil {
		r.watches = map[[32]byte]*resultWatch{}
	}
	w := r.watches[hash]
	if w == nil {
		w = &resultWatch{}
		r.watches[hash] = w
	}
	w.submitters++
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		w.submitters--
		if w.submitters == 0 {
			delete(r.watches, hash)
		}
	}
}

// recordResult stores a result if its hash is being watched.
func (r *resultTracker) recordResult(hash [32]byte, index, term uint64, result any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	w := r.watches[hash]
	if w == nil {
		return
	}
	if len(w.found) == maxResultsPerHash {
		// Evict the oldest result, whose submitter has given up or is on another server.
		w.found = slices.Delete(w.found, 0, 1)
		w.dropped = true
	}
	w.found = append(w.found, indexedResult{index, term, result})
}

// hasAllResults reports whether no result for this hash has been evicted.
func (r *resultTracker) hasAllResults(hash [32]byte) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	w := r.watches[hash]
	return w != nil && !w.dropped
}

// takeResult removes and returns the result of the entry with this hash, index and term. Two submitters can therefore never
// claim the same entry.
func (r *resultTracker) takeResult(hash [32]byte, index, term uint64) (any, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	w := r.watches[hash]
	if w == nil {
		return nil, false
	}
	i, ok := slices.BinarySearchFunc(w.found, index, func(f indexedResult, index uint64) int { return cmp.Compare(f.index, index) })
	if !ok || w.found[i].term != term {
		return nil, false
	}
	result := w.found[i].result
	w.found = slices.Delete(w.found, i, i+1)
	return result, true
}
