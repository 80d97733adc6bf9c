package history

import (
	"bytes"
	"fmt"
	"iter"
	"math"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/raftstore"
)

// Inspect decrypts the records of an archive in order, and rebuilds the server's history. The records come from a function such as
// archive/file.Records, and are untrusted input from the host.
//
// Inspect stops at the first record that fails to decrypt or is inconsistent. It then returns the history up to that record, with
// the reason in History.Torn. If no record could be decrypted, it fails with ErrEmpty.
func Inspect(records iter.Seq2[[]byte, error], key secret.Key, chain raftstore.Chain) (*History, error) {
	o, err := raftstore.NewOpener(key, chain)
	if err != nil {
		return nil, err
	}
	h, err := InspectOpened(openRecords(records, o), chain)
	if err != nil {
		return nil, err
	}
	h.Begin = o.Begin()
	h.Sequence, h.Head = o.Head()
	return h, nil
}

// openRecords iterates over the decrypted records, and passes on the errors of reading and decrypting.
func openRecords(records iter.Seq2[[]byte, error], o *raftstore.Opener) iter.Seq2[raftstore.Record, error] {
	return func(yield func(raftstore.Record, error) bool) {
		for sealed, err := range records {
			var r raftstore.Record
			if err == nil {
				r, err = o.Open(sealed)
			}
			if !yield(r, err) {
				return
			}
		}
	}
}

// InspectOpened is like Inspect, for records that a raftstore.Opener has already decrypted. The caller must set the fields Begin,
// Sequence and Head of the result.
func InspectOpened(records iter.Seq2[raftstore.Record, error], chain raftstore.Chain) (*History, error) {
	b := &builder{h: History{Chain: chain}}
	opened := false
	for r, err := range records {
		if err != nil {
			b.h.Torn = err
			break
		}
		opened = true
		if err := b.addRecord(&r); err != nil {
			b.h.Torn = err
			break
		}
	}
	if !opened {
		if b.h.Torn == nil {
			return nil, ErrEmpty
		}
		return nil, fmt.Errorf("%w: %w", ErrEmpty, b.h.Torn)
	}
	return b.finish(), nil
}

// Collect rebuilds the history of a running or stopped server from the records of raftstore.Store.Export. These records arrive over
// an authenticated channel instead of from the host's disk, so all of them must be valid. Collect therefore fails where Inspect
// would return a partial history.
func Collect(records iter.Seq2[raftstore.Record, error], chain raftstore.Chain) (*History, error) {
	b := &builder{h: History{Chain: chain}}
	for r, err := range records {
		if err != nil {
			return nil, err
		}
		if err := b.addRecord(&r); err != nil {
			return nil, err
		}
	}
	if b.pending != nil {
		return nil, fmt.Errorf("%w: a snapshot of %d bytes ends after %d", ErrRecords, b.pendingSize, len(b.pending.Data))
	}
	b.dropSupersededEntries()
	return &b.h, b.h.Complete()
}

// builder builds a History from records. See raftstore.RecordKind for the meaning of each record.
type builder struct {
	h           History
	logSize     int       // total bytes of h.Entries
	pending     *Snapshot // the snapshot whose chunks are being read; nil if there is none
	pendingSize uint64    // the size that the pending snapshot will have when it is complete
}

func (b *builder) addRecord(r *raftstore.Record) error {
	switch r.Kind {
	case raftstore.RecordLog:
		return b.addEntry(r)
	case raftstore.RecordDelete:
		return b.deleteEntries(r.Index, r.End)
	case raftstore.RecordTerm:
		if r.Term < b.h.Term {
			return fmt.Errorf("%w: the term decreases from %d to %d", ErrRecords, b.h.Term, r.Term)
		}
		b.h.Term = r.Term
		return nil
	case raftstore.RecordVote:
		if r.Term < b.h.VoteTerm {
			return fmt.Errorf("%w: a vote in term %d after one in %d", ErrRecords, r.Term, b.h.VoteTerm)
		}
		b.h.VoteTerm = r.Term
		b.h.Vote = string(r.Data)
		return nil
	case raftstore.RecordSnapshot:
		return b.beginSnapshot(r)
	case raftstore.RecordChunk:
		return b.addChunk(r.Data)
	case raftstore.RecordCheckpoint:
		return nil // the records that follow a checkpoint repeat the whole state
	}
	return fmt.Errorf("%w: a record of the unknown kind %d", ErrRecords, r.Kind)
}

// addEntry appends an entry, or replaces the entry at that index and all later ones. If the existing entry has the same term, the
// record only repeats it after a checkpoint. The later entries then stay, because the archive may end before they are repeated too.
func (b *builder) addEntry(r *raftstore.Record) error {
	entries := b.h.Entries
	size := b.logSize // becomes the total size of the entries that stay
	var keep uint64   // number of existing entries that stay
	if n := uint64(len(entries)); n > 0 {
		first := entries[0].Index
		// The entry must have an index of the log, or the one directly after the last.
		if r.Index < first || r.Index-first > n {
			return fmt.Errorf("%w: entry %d is not contiguous with the log, which has entries %d to %d", ErrRecords, r.Index, first, first+n-1)
		}
		keep = r.Index - first
		if keep < n && entries[keep].Term == r.Term {
			if e := &entries[keep]; e.Type != r.Type || !bytes.Equal(e.Data, r.Data) {
				return fmt.Errorf("%w: entry %d of term %d is repeated with different content", ErrRecords, r.Index, r.Term)
			}
			return nil
		}
		for _, e := range entries[keep:] {
			size -= len(e.Data)
		}
	}
	switch {
	case r.Index == 0 || r.Index == math.MaxUint64 || r.Term == 0:
		return fmt.Errorf("%w: invalid entry %d of term %d", ErrRecords, r.Index, r.Term)
	case keep > 0 && entries[keep-1].Term > r.Term:
		return fmt.Errorf("%w: entry %d of term %d follows one of term %d", ErrRecords, r.Index, r.Term, entries[keep-1].Term)
	case keep >= MaxEntries || size+len(r.Data) > MaxLog:
		return fmt.Errorf("%w: the log is longer than %d entries or %d bytes", ErrRecords, MaxEntries, MaxLog)
	}
	clear(entries[keep:])
	b.h.Entries = append(entries[:keep], Entry{Index: r.Index, Term: r.Term, Type: r.Type, Data: r.Data})
	b.logSize = size + len(r.Data)
	return nil
}

// deleteEntries removes the entries lo to hi from one end of the log. It ignores indexes outside the log, because a trimmed archive
// also records the deletion of entries from before its start.
func (b *builder) deleteEntries(lo, hi uint64) error {
	if lo == 0 || lo > hi {
		return fmt.Errorf("%w: invalid deletion of entries %d to %d", ErrRecords, lo, hi)
	}
	entries := b.h.Entries
	if len(entries) == 0 {
		return nil
	}
	first, last := entries[0].Index, entries[len(entries)-1].Index
	lo = max(lo, first)
	hi = min(hi, last)
	if lo > hi {
		return nil
	}
	if lo != first && hi != last {
		return fmt.Errorf("%w: deleting entries %d to %d would leave a gap in %d to %d", ErrRecords, lo, hi, first, last)
	}
	for _, e := range entries[lo-first : hi-first+1] {
		b.logSize -= len(e.Data)
	}
	clear(entries[lo-first : hi-first+1])
	if lo == first {
		b.h.Entries = append([]Entry(nil), entries[hi-first+1:]...)
		return nil
	}
	b.h.Entries = entries[:lo-first]
	return nil
}

// beginSnapshot starts reading a snapshot, and discards an earlier one that is still incomplete.
func (b *builder) beginSnapshot(r *raftstore.Record) error {
	validSize := r.End >= uint64(raftstore.SnapshotHeaderSize) && r.End <= uint64(raftstore.SnapshotLimit())
	if r.Index == 0 || r.Term == 0 || !validSize {
		return fmt.Errorf("%w: invalid snapshot at index %d of term %d with %d bytes", ErrRecords, r.Index, r.Term, r.End)
	}
	// Allocate the whole size at once, which is safe because the record is authenticated. A growing slice would need at least
	// twice the memory until the garbage collector frees the old copies.
	b.pending = &Snapshot{Index: r.Index, Term: r.Term, Configuration: r.Data, Data: make([]byte, 0, r.End)}
	b.pendingSize = r.End
	return nil
}

// addChunk appends data to the pending snapshot. When that is complete, it becomes the history's snapshot.
func (b *builder) addChunk(data []byte) error {
	s := b.pending
	// The chunk must fit in the part of the pending snapshot that is still missing.
	if s == nil || len(data) == 0 || uint64(len(data)) > b.pendingSize-uint64(len(s.Data)) {
		return fmt.Errorf("%w: %d bytes that belong to no snapshot", ErrRecords, len(data))
	}
	s.Data = append(s.Data, data...)
	if uint64(len(s.Data)) < b.pendingSize {
		return nil
	}

	b.pending = nil
	var err error
	s.applied, s.chain, err = raftstore.ParseSnapshotHeader(s.Data)
	if err != nil || s.applied > s.Index {
		return fmt.Errorf("%w: invalid header in the snapshot at index %d", ErrRecords, s.Index)
	}
	if old := b.h.Snapshot; old != nil && old.Index > s.Index {
		return fmt.Errorf("%w: a snapshot at index %d follows one at index %d", ErrRecords, s.Index, old.Index)
	}
	b.h.Snapshot = s
	return nil
}

func (b *builder) finish() *History {
	b.dropSupersededEntries()
	return &b.h
}

// dropSupersededEntries drops a log that conflicts with the snapshot, or that ends before it. A follower deletes such a log after it
// has stored a leader's snapshot, but the archive may end between those two steps.
func (b *builder) dropSupersededEntries() {
	h := &b.h
	s := h.Snapshot
	if s == nil || len(h.Entries) == 0 {
		return
	}
	first, last := h.Entries[0].Index, h.Entries[len(h.Entries)-1].Index
	followsSnapshot := first == s.Index+1 && h.Entries[0].Term >= s.Term
	overlapsSnapshot := first <= s.Index && last >= s.Index && h.Entries[s.Index-first].Term == s.Term
	hasGap := first > s.Index+1 // Complete reports this case
	// The log stays in each of those three cases. In any other, it ends before the snapshot or conflicts with it.
	if !hasGap && !followsSnapshot && !overlapsSnapshot {
		h.Entries = nil
	}
}
