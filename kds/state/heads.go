package state

import (
	"errors"
	"fmt"
	"io"
)

// Errors of Heads.Check.
var (
	// ErrBelow means that the history ends before the given head.
	ErrBelow = errors.New("state: the history ends before the given checkpoint, so a newer history exists")
	// ErrOtherLog means that the history had a different head at that size. So the log has forked.
	ErrOtherLog = errors.New("state: the history's log does not match the given checkpoint")
	// ErrUnseen means that the head is older than the snapshot that the history begins with. Check can neither confirm nor refute
	// it.
	ErrUnseen = errors.New("state: the given checkpoint predates the history")
)

// Heads is a state machine that remembers every head of the transparency log. A recovery uses it to check a history (a
// snapshot and the Raft entries after it) against the receipts and checkpoints that people present. Replay a history
// into it, then call Check. Heads uses 32 bytes for each key release since the snapshot. It is not safe for concurrent use.
type Heads struct {
	*Machine
	startLog        frontier   // the log of the snapshot; empty without a snapshot
	rootsAfterStart [][32]byte // the root for each size, beginning with startLog.size + 1
}

// NewHeads returns an empty machine that remembers no heads yet.
func NewHeads() *Heads { return &Heads{Machine: New()} }

// Apply applies the entry and remembers the head after it.
func (h *Heads) Apply(index uint64, entry []byte) any {
	result := h.Machine.Apply(index, entry)
	if batch, ok := result.(ReleasedTogether); ok {
		// A batch adds several leaves at once, so compute the root after each of them.
		log := batch.logBefore
		for i := range batch.leaves {
			log = log.withLeaves(batch.leaves[i : i+1])
			h.rootsAfterStart = append(h.rootsAfterStart, log.root())
		}
	}
	switch log := h.releaseLog(); log.size {
	case h.lastLogSize(): // no new leaf, or a batch whose roots were added above
	case h.lastLogSize() + 1:
		h.rootsAfterStart = append(h.rootsAfterStart, log.root())
	default: // a recovery brought a whole log
		h.startAt(log)
	}
	return result
}

// Restore replaces the state, and forgets the remembered heads.
func (h *Heads) Restore(r io.Reader) error {
	if err := h.Machine.Restore(r); err != nil {
		return err
	}
	h.startAt(h.releaseLog())
	return nil
}

// startAt forgets the remembered heads, and continues from the given log.
func (h *Heads) startAt(log frontier) {
	h.startLog = log
	h.rootsAfterStart = nil
}

func (h *Heads) lastLogSize() uint64 { return h.startLog.size + uint64(len(h.rootsAfterStart)) }

func (m *Machine) releaseLog() frontier {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.log
}

// Check returns nil if the log of the history had this root at this size. If not, it returns ErrBelow, ErrOtherLog or ErrUnseen.
// The caller must verify the signature of that head.
func (h *Heads) Check(size uint64, root [32]byte) error {
	if size == 0 || size > maxLeaves {
		return fmt.Errorf("%w: a log of %d leaves is never signed", ErrOtherLog, size)
	}
	if end := h.lastLogSize(); size > end {
		return fmt.Errorf("%w: %d leaves, the history has %d", ErrBelow, size, end)
	}
	actual, known := h.rootAtSize(size)
	switch {
	case !known:
		return fmt.Errorf("%w: %d leaves, the snapshot has %d", ErrUnseen, size, h.startLog.size)
	case actual != root:
		return fmt.Errorf("%w: at %d leaves", ErrOtherLog, size)
	}
	return nil
}

// rootAtSize returns the root that the log had at a size up to lastLogSize. It may be unknown for a size before startLog.
func (h *Heads) rootAtSize(size uint64) (root [32]byte, known bool) {
	if size > h.startLog.size {
		index := size - h.startLog.size - 1 // element 0 is for the size startLog.size + 1
		return h.rootsAfterStart[index], true
	}
	return h.startLog.rootAtSize(size)
}
