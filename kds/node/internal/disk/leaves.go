// Package disk bounds a key node's use of its data disk. Leaves stores the newest leaves of the transparency log, and Reserve keeps
// space for the archive. Neither lists a directory.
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
	// LegacyFile has the leaves that software releases up to 0.9 wrote, each at the position of its index.
	LegacyFile = "log.leaves"
	// LeafSize is the size of a leaf in bytes. In a file, zeros stand for a leaf that this machine has not seen.
	LeafSize = 32

	segmentDir    = "leaves"
	segmentLeaves = 8192
	collectEvery  = 16      // entries; the state machine remembers the leaves of at least 36
	maxPending    = 1 << 20 // leaves that wait in memory for a disk that fails
	maxRemovals   = 256     // in one call, because each boot searches for old segments from number 0 on

	maxApplyWait = time.Second
)

// Leaves keeps leaves for publishers of the log. The replicated state has only the hashes that the next tree head needs.
// The host controls the files, so a publisher compares all leaves with a signed head.
type Leaves struct {
	Recent    func(from uint64) (first uint64, leaves [][32]byte) // the state machine's memory
	Dir       string
	Allowance uint64 // bytes; a segment is removed when all its leaves are further than this from the end of the log
	Log       *slog.Logger

	Oldest  atomic.Uint64 // leaves below this index were dropped
	Missed  atomic.Uint64 // leaves in gaps since this boot's first leaf
	NoSpace atomic.Bool   // leaves wait for disk space

	// Only NoteApplied uses these.
	applied int
	flushed chan struct{} // closed when its last Flush has ended

	mu      sync.Mutex // never held during I/O
	pending [][32]byte // not written yet; they end at next
	next    uint64
	gapless uint64 // this boot has seen all leaves from this index on

	writing      sync.Mutex // held during Flush
	checkedStart bool
	nextRemoval  uint64 // a segment's number
	warned       bool
	failing      bool
}

// NoteApplied must be called after each applied entry. It waits for the disk if many leaves are pending, so a slow disk
// slows key releases down and loses no leaf. The wait is bounded, because a leader that applies nothing stops the cluster.
func (l *Leaves) NoteApplied() {
	if l.applied++; l.applied%collectEvery != 0 {
		return
	}
	l.mu.Lock()
	l.collectRecent()
	pending := len(l.pending)
	l.mu.Unlock()
	select {
	case <-l.flushed:
		l.flushed = nil
	default:
	}
	if pending < api.MaxLeaves || l.flushed != nil {
		return
	}
	done := make(chan struct{})
	l.flushed = done
	go func() {
		defer close(done)
		_ = l.Flush() // it logs, and the leaves stay pending
	}()
	select {
	case <-done:
	case <-time.After(maxApplyWait):
	}
}

// Flush writes all new leaves, and drops those beyond the allowance. It logs its error.
func (l *Leaves) Flush() error {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.mu.Lock()
	logSize := l.collectRecent()
	first, pending := l.firstPending(), l.pending
	l.mu.Unlock()
	if len(pending) > 0 && !l.checkedStart {
		l.checkedStart = true
		if first > 0 && len(l.readStored(first-1, first)) == 0 {
			l.Log.Info("this node lacks leaves of the transparency log from before it joined", "before", first)
		}
	}
	return l.writeAndTrim(logSize, first, pending)
}

func (l *Leaves) firstPending() uint64 { return l.next - uint64(len(l.pending)) }

func (l *Leaves) collectRecent() (logSize uint64) {
	first, leaves := l.Recent(l.next)
	if len(leaves) == 0 {
		return first
	}
	if first != l.next || len(l.pending) >= maxPending {
		if from := l.firstPending(); l.next > 0 && first > from {
			l.Missed.Add(first - from)
			l.Log.Warn("this node has a gap in the transparency log, because it fell behind or could not write; publishing needs another node's leaves", "from", from, "to", first)
		}
		l.pending, l.gapless = nil, first
	}
	l.pending, l.next = append(l.pending, leaves...), first+uint64(len(leaves))
	return l.next
}

func (l *Leaves) writeAndTrim(logSize, first uint64, pending [][32]byte) error {
	trimErr, writeErr := l.dropOldSegments(logSize), l.writePending(first, pending)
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

func (l *Leaves) writePending(first uint64, pending [][32]byte) error {
	for len(pending) > 0 {
		if err := durable.MkdirAll(filepath.Join(l.Dir, segmentDir), 0o700); err != nil {
			return err
		}
		number, offset := first/segmentLeaves, int(first%segmentLeaves)
		file, err := os.OpenFile(l.segmentPath(number), os.O_RDWR|os.O_CREATE, 0o600)
		if err != nil {
			return err
		}
		l.nextRemoval = min(l.nextRemoval, number)
		count := min(len(pending), segmentLeaves-offset)
		raw := make([]byte, 0, LeafSize*count)
		for _, leaf := range pending[:count] {
			raw = append(raw, leaf[:]...)
		}
		_, err = file.WriteAt(raw, int64(LeafSize*offset))
		if err := errors.Join(err, file.Close()); err != nil {
			return err
		}
		first, pending = first+uint64(count), pending[count:]
		l.mu.Lock()
		if first == l.next {
			l.pending = nil
		} else if first > l.firstPending() { // otherwise a gap has replaced them
			l.pending = l.pending[first-l.firstPending():]
		}
		l.mu.Unlock()
	}
	return nil
}

func (l *Leaves) dropOldSegments(logSize uint64) error {
	kept := l.Allowance / LeafSize
	if logSize > kept/2 && !l.warned {
		l.warned = true
		l.Log.Warn("this node keeps only the newest leaves of the transparency log; run 'claviger log publish' regularly, and back up its folder", "log_size", logSize, "keeps", kept)
	}
	firstKept := (logSize - min(logSize, kept)) / segmentLeaves
	l.Oldest.Store(firstKept * segmentLeaves)
	if l.nextRemoval >= firstKept {
		return nil
	}
	for end := min(firstKept, l.nextRemoval+maxRemovals); l.nextRemoval < end; l.nextRemoval++ {
		if err := os.Remove(l.segmentPath(l.nextRemoval)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	legacy := filepath.Join(l.Dir, LegacyFile)
	if info, err := os.Stat(legacy); err == nil && uint64(info.Size()/LeafSize) <= l.Oldest.Load() {
		return os.Remove(legacy)
	}
	return nil
}

// From returns leaves from memory, or else from the files, which earlier boots may have written. If this node lacks the leaf at
// from, the result begins at a later leaf.
func (l *Leaves) From(from uint64) (first uint64, leaves [][32]byte) {
	recent, leaves := l.Recent(from)
	if recent <= from {
		return recent, leaves
	}
	l.mu.Lock()
	gapless, pending, written := l.gapless, l.pending, l.firstPending()
	l.mu.Unlock()
	oldest, end := max(from, l.Oldest.Load()), recent
	if len(pending) > 0 {
		end = min(end, written)
	}
	for _, first := range slices.Compact([]uint64{from, oldest, max(oldest, gapless)}) {
		if first >= written && first-written < uint64(len(pending)) {
			return first, pending[first-written:]
		}
		if stored := l.readStored(first, end); len(stored) > 0 {
			return first, stored
		}
	}
	return recent, leaves
}

// readStored returns at most api.MaxLeaves leaves. A leaf that cannot be read counts as missing.
func (l *Leaves) readStored(from, to uint64) [][32]byte {
	if from >= to {
		return nil
	}
	offset := from % segmentLeaves
	count := min(to-from, api.MaxLeaves, segmentLeaves-offset)
	leaves := make([][32]byte, count+1)
	// Segments come last, because they replace the leaves that a recovery has discarded.
	overlayFile(leaves[:count], filepath.Join(l.Dir, LegacyFile), from)
	overlayFile(leaves[:count], l.segmentPath(from/segmentLeaves), offset)
	return leaves[:slices.Index(leaves, [32]byte{})]
}

// overlayFile copies the leaves that a file has, from a position on.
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
