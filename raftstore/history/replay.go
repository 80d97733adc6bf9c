package history

import (
	"bytes"
	"fmt"

	"github.com/claviger/claviger/raftstore"
)

// Replayed describes the position of a state machine after Replay.
type Replayed struct {
	Applied uint64   // index of the last command or configuration, as in raftstore.Store.Chain
	Term    uint64   // the term at the end of the log
	Chain   [32]byte // running hash over all commands, as in raftstore.Store.Chain
}

// Replay brings a new state machine to the end of the history. It restores the snapshot, and applies every command after it. That
// includes commands that were in the log but never acknowledged. Their submitters do not know the outcome, so they must accept
// either one. After an error, the machine must not be used.
func (h *History) Replay(m raftstore.Machine) (r Replayed, err error) {
	if err := h.Complete(); err != nil {
		return Replayed{}, err
	}
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: it panicked (%T) after index %d", ErrHalted, p, r.Applied)
			r = Replayed{}
		}
	}()
	snapshotIndex := uint64(0)
	if s := h.Snapshot; s != nil {
		if err := m.Restore(bytes.NewReader(s.State())); err != nil {
			return Replayed{}, fmt.Errorf("history: restoring the snapshot at index %d: %w", s.Index, err)
		}
		if isHalted(m) {
			return Replayed{}, fmt.Errorf("%w: in the snapshot at index %d", ErrHalted, s.Index)
		}
		snapshotIndex = s.Index
		r.Applied = s.applied
		r.Chain = s.chain
	}
	for i := range h.Entries {
		e := &h.Entries[i]
		if e.Index <= snapshotIndex {
			continue
		}
		switch e.Type {
		case Command:
			m.Apply(e.Index, e.Data)
			if isHalted(m) {
				return Replayed{}, fmt.Errorf("%w: index %d", ErrHalted, e.Index)
			}
			r.Chain = raftstore.ExtendChain(r.Chain, e.Index, e.Term, e.Data)
			r.Applied = e.Index
		case Configuration:
			r.Applied = e.Index
		}
	}
	_, r.Term = h.Last()
	return r, nil
}

// isHalted reports whether the machine has halted itself. It supports a Halted method that returns either a bool or an error.
func isHalted(m raftstore.Machine) bool {
	switch m := m.(type) {
	case raftstore.Halter:
		return m.Halted()
	case interface{ Halted() error }:
		return m.Halted() != nil
	}
	return false
}
