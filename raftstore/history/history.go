package history

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/raftstore"
)

// These are the types of log entries, with the numbers that hashicorp/raft uses. Only commands reach the state machine.
const (
	Command       = 0
	Noop          = 1
	Barrier       = 4
	Configuration = 5
)

// These are the limits of one history.
const (
	MaxLog     = 1 << 30 // total bytes of the entries
	MaxEntries = 1 << 21 // number of entries
)

var (
	// ErrEmpty means that no record of an archive could be decrypted. The archive is empty, belongs to another server, epoch or
	// cluster, or was encrypted with another key.
	ErrEmpty = errors.New("history: no record of the archive could be decrypted")
	// ErrRecords means that the records are in an order, or have a content, that no store writes. The history ends before them.
	ErrRecords = errors.New("history: the records are inconsistent")
	// ErrIncomplete means that the start of the history is missing: there is a gap before the log that no snapshot covers. This happens
	// if an archive was trimmed, and then truncated before the end of the snapshot that replaces the trimmed part.
	ErrIncomplete = errors.New("history: the archive ends before it contains a complete state")
	// ErrHalted means that the state machine does not understand an entry, or has panicked.
	ErrHalted = errors.New("history: the state machine halted at an entry; recover with the build that wrote it, or a newer one")
)

// Entry is one entry of the log.
type Entry struct {
	Index uint64
	Term  uint64
	Type  uint8
	Data  []byte
}

// Snapshot is the newest complete snapshot of an archive.
type Snapshot struct {
	Index, Term   uint64
	Configuration []byte // see raftstore.ParseConfiguration
	Data          []byte // the header (see raftstore.ParseSnapshotHeader), followed by the machine's state

	applied uint64   // from the header
	chain   [32]byte // from the header
}

// State returns the machine's state, without the header.
func (s *Snapshot) State() []byte { return s.Data[raftstore.SnapshotHeaderSize:] }

// History is the Raft state that one archive contains.
type History struct {
	Chain           raftstore.Chain
	Begin, Sequence uint64   // sequence numbers of the first and the last valid record; Begin is above 1 if the archive was trimmed
	Head            [32]byte // hash of the last valid record
	Term            uint64   // the server's highest term
	VoteTerm        uint64   // the term of its last vote; 0 if it never voted
	Vote            string   // the address of the candidate that it voted for, which includes the server id
	Snapshot        *Snapshot
	Entries         []Entry // contiguous, oldest first; the first entry may be before or after the snapshot's index
	Torn            error   // the error that stopped reading early; nil if the whole archive was read
}

// Last returns the index and term of the end of the log, which are the values that an election compares.
func (h *History) Last() (index, term uint64) {
	if n := len(h.Entries); n > 0 {
		last := &h.Entries[n-1]
		index, term = last.Index, last.Term
	}
	if s := h.Snapshot; s != nil && s.Index >= index {
		index = s.Index
		term = max(term, s.Term)
	}
	return index, term
}

// Complete returns nil if the history has everything that Replay needs, and otherwise ErrIncomplete.
func (h *History) Complete() error {
	snapshotIndex := uint64(0)
	if h.Snapshot != nil {
		snapshotIndex = h.Snapshot.Index
	}
	switch {
	case h.Snapshot == nil && len(h.Entries) == 0:
		return fmt.Errorf("%w: there is neither a snapshot nor an entry", ErrIncomplete)
	case len(h.Entries) > 0 && h.Entries[0].Index > snapshotIndex+1:
		return fmt.Errorf("%w: the log begins at %d, and the snapshot ends at %d", ErrIncomplete, h.Entries[0].Index, snapshotIndex)
	}
	return nil
}

// Servers returns the last configuration in the history, committed or not, and its index in the log. The index is 0 if the
// configuration comes from the snapshot.
func (h *History) Servers() (list []raftstore.Member, index uint64, err error) {
	for i := len(h.Entries) - 1; i >= 0; i-- {
		e := &h.Entries[i]
		if h.Snapshot != nil && e.Index <= h.Snapshot.Index {
			break
		}
		if e.Type == Configuration {
			list, err = raftstore.ParseConfiguration(e.Data)
			return list, e.Index, err
		}
	}
	if h.Snapshot == nil {
		return nil, 0, fmt.Errorf("%w: it contains no Raft configuration", ErrIncomplete)
	}
	list, err = raftstore.ParseConfiguration(h.Snapshot.Configuration)
	return list, 0, err
}
