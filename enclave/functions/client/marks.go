package client

import (
	"fmt"
	"slices"
	"sync"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// maxReplacedMarks is how many superseded marks (state tokens) a markSet remembers.
const maxReplacedMarks = 4 * wire.MaxMarks

// markSet holds the marks of the newest states of the project's data that a Client has seen. A mark is an opaque token from
// the runtime. Each call carries the marks, so that the runtime can detect a rollback, and the mark in the reply then
// replaces them. Usually there is one mark, but concurrent calls add one each.
type markSet struct {
	mu       sync.Mutex
	newest   []string // at most wire.MaxMarks
	replaced []string // superseded marks, which must not be added again
}

// add adds a mark, unless a newer one has already replaced it.
func (s *markSet) add(mark string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.addLocked(mark)
}

func (s *markSet) addLocked(mark string) {
	if slices.Contains(s.newest, mark) || slices.Contains(s.replaced, mark) {
		return
	}
	s.newest = append(s.newest, mark)
	s.newest = s.newest[max(0, len(s.newest)-wire.MaxMarks):]
}

// updateFromReply replaces the marks that a call has sent with the mark in its reply. That is safe, because the runtime has
// found the sent marks in the history of its data.
func (s *markSet) updateFromReply(sent [][]byte, m *wire.ReplyMessage) error {
	if len(m.State) == 0 { // the call has not accessed any data
		return nil
	}
	if len(m.State) > wire.MaxMark {
		return fmt.Errorf("%w: the state of the project's data", ErrReply)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, mark := range sent {
		if i := slices.Index(s.newest, string(mark)); i >= 0 {
			s.newest = slices.Delete(s.newest, i, i+1)
			s.replaced = append(s.replaced, string(mark))
		}
	}
	s.replaced = s.replaced[max(0, len(s.replaced)-maxReplacedMarks):]
	s.addLocked(string(m.State))
	return nil
}

// snapshot returns a copy of the marks to send with the next call.
func (s *markSet) snapshot() (marks [][]byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, mark := range s.newest {
		marks = append(marks, []byte(mark))
	}
	return marks
}

func (s *markSet) clear() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.newest = nil
}
