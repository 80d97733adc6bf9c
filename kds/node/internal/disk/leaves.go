// Package disk bounds a key node's use of its data disk. Leaves stores the newest leaves of the transparency log, and Reserve keeps
// space for the archive (the Raft log on disk). Neither lists a directory.
package disk

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

const (
	// LegacyFile holds the leaves that software releases up to 0.9 wrote, each at the position of its index.
	LegacyFile = "log.leaves"
	// LeafSize is the size of a leaf in bytes. In a file, zeros stand for a leaf that this machine has not seen.
	LeafSize = 32

	segmentDir    = "leaves"
	segmentLeaves = 8192    // leaves in one segment, which is one file in segmentDir
	collectEvery  = 16      // applied entries between two calls of collectRecent; the state machine remembers the leaves of at least 36 entries
	maxPending    = 1 << 20 // leaves that may wait in memory while the disk fails
	maxRemovals   = 256     // limit for one call of dropOldSegments; each boot (run of the node) searches for old segments from number 0 on

	maxApplyWait = time.Second // how long the state machine waits for the disk
)

// Leaves keeps leaves for publishers of the log. The replicated state has only the hashes that the next tree head needs.
// The host controls the files, so a publisher compares all leaves with a signed head.
type Leaves struct {
	Recent    func(from uint64) (first uint64, leaves [][32]byte) // returns the leaves that the state machine still has in memory
	Dir       string
	Allowance uint64 // bytes; a segment is removed when all its leaves are further than this from the end of the log
	Log       *slog.Logger

	Oldest  atomic.Uint64 // leaves below this index were dropped
	Missed  atomic.Uint64 // the number of leaves that were lost in gaps since this boot's first leaf
	NoSpace atomic.Bool   // whether leaves are waiting for disk space

	// Only NoteApplied uses these.
	applied int           // counts the applied entries
	flushed chan struct{} // closed when the last Flush that NoteApplied started has ended

	mu          sync.Mutex // never held during I/O
	pending     [][32]byte // not written yet; the last one has the index next-1
	next        uint64     // the index of the next leaf to collect
	gaplessFrom uint64     // this boot has seen all leaves from this index on

	writing           sync.Mutex // held during Flush; guards the fields below
	checkedStart      bool       // Flush has checked whether leaves from before this boot's first one are missing
	nextRemoval       uint64     // the number of the next segment to remove
	warnedOfAllowance bool
	failing           bool // the last Flush has failed, and the failure was logged
}

// NoteApplied must be called after each applied entry. It waits for the disk if many leaves are pending, so a slow disk
// slows key releases down and loses no leaf. The wait is bounded, because a leader that applies nothing stops the cluster.
func (l *Leaves) NoteApplied() {
	l.applied++
	if l.applied%collectEvery != 0 {
		return
	}
	l.mu.Lock()
	l.collectRecent()
	pending := len(l.pending)
	l.mu.Unlock()

	// Start a Flush if enough leaves are pending, unless the previous one is still running.
	select {
	case <-l.flushed:
		l.flushed = nil
	default:
	}
	if pending < api.MaxLeaves || l.flushed != nil {
		return
	}
	l.flushed = l.flushAndWaitBriefly()
}

// BeforeRestore must be called before a snapshot replaces the state, which then forgets its recent leaves. It waits for the disk
// no longer than NoteApplied does. The wait lets a working disk store the pending leaves before the snapshot's gap discards them.
func (l *Leaves) BeforeRestore() {
	l.mu.Lock()
	l.collectRecent()
	l.mu.Unlock()
	l.flushAndWaitBriefly()
}

// flushAndWaitBriefly starts a Flush, and waits for it up to maxApplyWait. The channel is closed when the Flush has ended.
func (l *Leaves) flushAndWaitBriefly() chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = l.Flush() // Flush logs its error, and the leaves stay pending
	}()
	select {
	case <-done:
	case <-time.After(maxApplyWait):
	}
	return done
}

// Flush writes all new leaves, and drops those beyond the allowance. It logs its error.
func (l *Leaves) Flush() error {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.mu.Lock()
	logSize := l.collectRecent()
	first := l.firstPending()
	pending := l.pending
	l.mu.Unlock()
	if len(pending) > 0 && !l.checkedStart {
		l.checkedStart = true
		if first > 0 && len(l.readStored(first-1, first)) == 0 { // the leaf just before the first pending one is not on disk
			l.Log.Info("this node lacks leaves of the transparency log from before it joined", "before", first)
		}
	}
	return l.writeAndTrim(logSize, first, pending)
}

func (l *Leaves) firstPending() uint64 { return l.next - uint64(len(l.pending)) }

// collectRecent moves the state machine's new leaves to the pending leaves, and returns the size of the log. After a gap, or if too
// many leaves are pending, it discards the pending leaves. The caller holds mu.
func (l *Leaves) collectRecent() (logSize uint64) {
	first, leaves := l.Recent(l.next)
	if len(leaves) == 0 {
		return first
	}
	if first != l.next || len(l.pending) >= maxPending {
		from := l.firstPending()
		if l.next > 0 && first > from { // while next is 0, this boot has seen no leaf, so it has lost none
			l.Missed.Add(first - from)
			l.Log.Warn("this node has a gap in the transparency log, because it fell behind or could not write; publishing needs another node's leaves",
				"from", from, "to", first)
		}
		l.pending = nil
		l.gaplessFrom = first
	}
	l.pending = append(l.pending, leaves...)
	l.next = first + uint64(len(leaves))
	return l.next
}

// writeAndTrim drops the segments beyond the allowance, and writes the pending leaves, which begin at the index first.
func (l *Leaves) writeAndTrim(logSize, first uint64, pending [][32]byte) error {
	trimErr := l.dropOldSegments(logSize)
	writeErr := l.writePending(first, pending)
	err := cmp.Or(writeErr, trimErr)
	if err != nil && !l.failing {
		l.Log.Warn("this node cannot update the transparency log's leaves on its disk; it keeps new ones in memory and tries again", "reason", err)
	}
	l.failing = err != nil
	l.NoSpace.Store(durable.IsFull(writeErr))
	return err
}

func (l *Leaves) segmentPath(number uint64) string {
	return filepath.Join(l.Dir, segmentDir, fmt.Sprintf("%010d", number))
}

// writePending writes leaves that begin at the index first, one segment at a time, and removes them from l.pending.
func (l *Leaves) writePending(first uint64, pending [][32]byte) error {
	for len(pending) > 0 {
		if err := durable.MkdirAll(filepath.Join(l.Dir, segmentDir), 0o700); err != nil {
			return err
		}
		segment, offset := first/segmentLeaves, int(first%segmentLeaves)
		file, err := os.OpenFile(l.segmentPath(segment), os.O_RDWR|os.O_CREATE, 0o600)
		if err != nil {
			return err
		}
		l.nextRemoval = min(l.nextRemoval, segment) // this segment may have been removed before, and now exists again
		count := min(len(pending), segmentLeaves-offset)
		raw := make([]byte, 0, LeafSize*count)
		for _, leaf := range pending[:count] {
			raw = append(raw, leaf[:]...)
		}
		_, err = file.WriteAt(raw, int64(LeafSize*offset))
		if err := errors.Join(err, file.Close()); err != nil {
			return err
		}
		first += uint64(count)
		pending = pending[count:]

		// Remove the written leaves from l.pending, which may have changed meanwhile. first is now the first unwritten index.
		l.mu.Lock()
		if first == l.next {
			l.pending = nil
		} else if first > l.firstPending() { // false if a gap has already discarded the written leaves
			l.pending = l.pending[first-l.firstPending():]
		}
		l.mu.Unlock()
	}
	return nil
}

func (l *Leaves) dropOldSegments(logSize uint64) error {
	leavesToKeep := l.Allowance / LeafSize
	if logSize > leavesToKeep/2 && !l.warnedOfAllowance {
		l.warnedOfAllowance = true
		l.Log.Warn("this node keeps only the newest leaves of the transparency log; run 'claviger log publish' regularly, and back up its folder",
			"log_size", logSize, "keeps", leavesToKeep)
	}
	beyondAllowance := logSize - min(logSize, leavesToKeep) // how many leaves; 0 while the whole log fits
	firstKept := beyondAllowance / segmentLeaves            // the number of the oldest segment that stays
	l.Oldest.Store(firstKept * segmentLeaves)
	if l.nextRemoval >= firstKept {
		return nil
	}
	end := min(firstKept, l.nextRemoval+maxRemovals)
	for ; l.nextRemoval < end; l.nextRemoval++ {
		if err := os.Remove(l.segmentPath(l.nextRemoval)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	legacy := filepath.Join(l.Dir, LegacyFile)
	if info, err := os.Stat(legacy); err == nil && uint64(info.Size()/LeafSize) <= l.Oldest.Load() { // all its leaves were dropped
		return os.Remove(legacy)
	}
	return nil
}

// From returns consecutive leaves from memory, or else from the files, which earlier boots may have written. The result begins
// at the index from, or at a later index if this node does not have that leaf.
//
// From old to new, the leaves are dropped, stored in the files (perhaps with gaps), pending, and recent in the state machine.
func (l *Leaves) From(from uint64) (first uint64, leaves [][32]byte) {
	firstRecent, leaves := l.Recent(from)
	if firstRecent <= from {
		return firstRecent, leaves
	}
	l.mu.Lock()
	gaplessFrom := l.gaplessFrom
	pending := l.pending
	firstPending := l.firstPending()
	l.mu.Unlock()
	oldest := max(from, l.Oldest.Load())
	storedEnd := firstRecent // the files are read only up to the first leaf that is in memory
	if len(pending) > 0 {
		storedEnd = min(storedEnd, firstPending)
	}

	// Try the requested leaf, then the oldest leaf that was not dropped, and then the first leaf after the last gap.
	for _, start := range slices.Compact([]uint64{from, oldest, max(oldest, gaplessFrom)}) {
		isPending := start >= firstPending && start-firstPending < uint64(len(pending))
		if isPending {
			return start, pending[start-firstPending:]
		}
		if stored := l.readStored(start, storedEnd); len(stored) > 0 {
			return start, stored
		}
	}
	return firstRecent, leaves
}

// readStored returns leaves from the files, starting at the index from and ending before the index to. It stops early at
// api.MaxLeaves leaves, at the end of the segment, or at a missing leaf. A leaf that cannot be read counts as missing.
func (l *Leaves) readStored(from, to uint64) [][32]byte {
	if from >= to {
		return nil
	}
	offset := from % segmentLeaves
	count := min(to-from, api.MaxLeaves, segmentLeaves-offset)
	leaves := make([][32]byte, count+1) // the extra leaf stays zero, so the search below always finds an end
	// Read the segment after the legacy file, because segments replace the leaves that a recovery has discarded.
	overlayFile(leaves[:count], filepath.Join(l.Dir, LegacyFile), from)
	overlayFile(leaves[:count], l.segmentPath(from/segmentLeaves), offset)
	return leaves[:slices.Index(leaves, [32]byte{})]
}

// overlayFile reads leaves from a file into the slice, starting at a position in the file. Where the file has zeros or has ended,
// the slice keeps its values.
func overlayFile(leaves [][32]byte, path string, position uint64) {
	file, err := os.Open(path)
	if err != nil {
		return
	}
	defer file.Close()
	raw := make([]byte, LeafSize*len(leaves))
	n, _ := file.ReadAt(raw, LeafSize*int64(position))
	for i := range n / LeafSize {
		leaves[i] = cmp.Or([32]byte(raw[LeafSize*i:]), leaves[i])
	}
}
