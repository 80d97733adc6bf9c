package raftstore

import (
	"bytes"
	"fmt"

	"github.com/hashicorp/raft"
)

// The keys that hashicorp/raft uses. Other keys are rejected, so that a new version of the library cannot store state
// whose invariants are not checked here.
const (
	keyCurrentTerm  = "CurrentTerm"
	keyLastVoteTerm = "LastVoteTerm"
	keyLastVoteCand = "LastVoteCand"
)

// stableStore keeps this boot's term and vote in memory, and writes them to the archive. Independently of raft, it
// rejects a decreasing term and a second vote in one term.
type stableStore struct {
	journal   *journal
	fence     *fence   // once tripped, it stops the store and all its messages
	mu        diskLock // held while the archive is written
	term      uint64
	voteTerm  uint64 // the term of the last vote
	candidate []byte // the candidate voted for; nil if no vote was cast in that term yet
}

var _ raft.StableStore = (*stableStore)(nil)

// SetUint64 stores the current term, or the term of the vote that Set records next.
func (s *stableStore) SetUint64(key []byte, val uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch string(key) {
	case keyCurrentTerm:
		if err := s.setTerm(val); err != nil {
			// Raft panics if this call fails, which would lose the root secrets in this process. Trip the fence instead, so that
			// no message of this term is sent.
			s.fence.trip(err)
		}
		return nil
	case keyLastVoteTerm:
		return s.setVoteTerm(val)
	}
	return fmt.Errorf("raftstore: unknown stable key %q", key)
}

func (s *stableStore) setTerm(term uint64) error {
	if term < s.term {
		return fmt.Errorf("%w: from %d to %d", ErrTermFell, s.term, term)
	}
	if term == s.term {
		return nil
	}
	s.term = term
	return s.journal.writeAndSync(Record{Kind: RecordTerm, Term: term})
}

func (s *stableStore) setVoteTerm(term uint64) error {
	if term < s.voteTerm || term < s.term {
		err := fmt.Errorf("%w: a vote in term %d after term %d", ErrTermFell, term, max(s.voteTerm, s.term))
		s.fence.trip(err)
		return err
	}
	if term > s.voteTerm {
		s.voteTerm = term
		s.candidate = nil
	}
	return nil
}

// Set records the candidate of the vote whose term SetUint64 stored last.
func (s *stableStore) Set(key, val []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if string(key) != keyLastVoteCand {
		return fmt.Errorf("raftstore: unknown stable key %q", key)
	}
	if len(val) == 0 {
		return fmt.Errorf("raftstore: the vote names no candidate")
	}
	if s.candidate != nil {
		if bytes.Equal(s.candidate, val) {
			return nil
		}
		err := fmt.Errorf("%w: term %d", ErrSecondVote, s.voteTerm)
		s.fence.trip(err)
		return err
	}
	s.candidate = bytes.Clone(val)
	return s.journal.writeAndSync(Record{Kind: RecordVote, Term: s.voteTerm, Data: s.candidate})
}

// checkpointRecords returns the current term and vote as archive records. The caller holds mu.
func (s *stableStore) checkpointRecords() []Record {
	var recs []Record
	if s.term > 0 {
		recs = append(recs, Record{Kind: RecordTerm, Term: s.term})
	}
	if s.candidate != nil {
		recs = append(recs, Record{Kind: RecordVote, Term: s.voteTerm, Data: s.candidate})
	}
	return recs
}

// Get returns the candidate of the last vote.
func (s *stableStore) Get(key []byte) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if string(key) != keyLastVoteCand || s.candidate == nil {
		return nil, errNotFound
	}
	return bytes.Clone(s.candidate), nil
}

// GetUint64 returns the current term or the term of the last vote. Both are initially 0.
func (s *stableStore) GetUint64(key []byte) (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch string(key) {
	case keyCurrentTerm:
		return s.term, nil
	case keyLastVoteTerm:
		return s.voteTerm, nil
	}
	return 0, errNotFound
}
