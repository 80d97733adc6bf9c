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

// Heads is a machine that remembers every head of the release log. A recovery uses it to check a history against the receipts and
// checkpoints that people show. Replay a history into it, then call Check. Heads uses 32 bytes for each release since the
// snapshot. It is not safe for concurrent use.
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
	if many, ok := result.(ReleasedTogether); ok {
		log := many.logBefore
		for i := range many.leaves {
			log = log.withLeaves(many.leaves[i : i+1])
			h.rootsAfterStart = append(h.rootsAfterStart, log.root())
		}
	}
	switch log := h.releaseLog(); log.size {
	case h.lastLogSize(): // no new leaf
	case h.lastLogSize() + 1:
		h.rootsAfterStart = append(h.rootsAfterStart, log.root())
	default: // a recovery brought a whole log
		h.startLog, h.rootsAfterStart = log, nil
	}
	return result
}

// Restore replaces the state, and forgets the remembered heads.
func (h *Heads) Restore(r io.Reader) error {
	if err := h.Machine.Restore(r); err != nil {
		return err
	}
	h.startLog, h.rootsAfterStart = h.releaseLog(), nil
	return nil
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
	have, seen := h.startLog.rootAtSize(size)
	if size > h.startLog.size {
		have, seen = h.rootsAfterStart[size-h.startLog.size-1], true
	}
	switch {
	case !seen:
		return fmt.Errorf("%w: %d leaves, the snapshot has %d", ErrUnseen, size, h.startLog.size)
	case have != root:
		return fmt.Errorf("%w: at %d leaves", ErrOtherLog, size)
	}
	return nil
}
