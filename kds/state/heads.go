package state

import (
	"errors"
	"fmt"
	"io"
)

// Errors of Heads.Check.
var (
	// ErrBelow says that the history ends before the head that was shown.
	ErrBelow = errors.New("state: the history ends below what was shown; somebody holds newer")
	// ErrOtherLog says that the history had another log at that size: it is a fork
	// of the one that was shown.
	ErrOtherLog = errors.New("state: the history has another log than what was shown")
	// ErrUnseen says that the head lies before the snapshot that the history begins
	// with: it can be neither confirmed nor refused.
	ErrUnseen = errors.New("state: what was shown is older than the history reaches back")
)

// Heads is a machine that remembers the heads of the release log that it comes
// by, so that a recovery can be held to the receipts and checkpoints that
// people bring: 32 bytes for each release since the snapshot. Replay a history
// into it, then Check. It is for one goroutine.
type Heads struct {
	*Machine
	base  frontier   // of the snapshot, or empty
	roots [][32]byte // by size, from base.size + 1
}

// NewHeads returns an empty machine with an empty memory.
func NewHeads() *Heads { return &Heads{Machine: New()} }

// Apply applies the entry and remembers the head after it.
func (h *Heads) Apply(index uint64, entry []byte) any {
	result := h.Machine.Apply(index, entry)
	if many, ok := result.(ReleasedTogether); ok {
		log := many.before
		for i := range many.leaves {
			log = log.grown(many.leaves[i : i+1])
			h.roots = append(h.roots, log.root())
		}
	}
	switch log := h.log(); log.size {
	case h.end(): // no leaf more
	case h.end() + 1:
		h.roots = append(h.roots, log.root())
	default: // a recovery brought a whole log
		h.base, h.roots = log, nil
	}
	return result
}

// Restore replaces state and memory.
func (h *Heads) Restore(r io.Reader) error {
	if err := h.Machine.Restore(r); err != nil {
		return err
	}
	h.base, h.roots = h.log(), nil
	return nil
}

// end is the size of the newest log that is remembered.
func (h *Heads) end() uint64 { return h.base.size + uint64(len(h.roots)) }

func (m *Machine) log() frontier {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.d.log
}

// Check reports whether the history contains the log of size leaves that root
// is the head of: nil, ErrBelow, ErrOtherLog or ErrUnseen. The caller has
// verified who signed that head.
func (h *Heads) Check(size uint64, root [32]byte) error {
	if size == 0 || size > maxLeaves {
		return fmt.Errorf("%w: a log of %d leaves is signed by nobody", ErrOtherLog, size)
	}
	if end := h.end(); size > end {
		return fmt.Errorf("%w: %d leaves, the history has %d", ErrBelow, size, end)
	}
	have, seen := h.base.prefix(size)
	if size > h.base.size {
		have, seen = h.roots[size-h.base.size-1], true
	}
	switch {
	case !seen:
		return fmt.Errorf("%w: %d leaves, the snapshot has %d", ErrUnseen, size, h.base.size)
	case have != root:
		return fmt.Errorf("%w: at %d leaves", ErrOtherLog, size)
	}
	return nil
}
