package client

import (
	"fmt"
	"slices"
	"sync"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// markSet has the marks of the newest states of the project's data that a Client has seen. They go with each call. The mark in the answer
// then replaces them. Usually there is one mark. Concurrent calls bring one each.
type markSet struct {
	mu       sync.Mutex
	newest   []string
	replaced []string
}

// add enters a mark, unless a newer one has replaced it.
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

// learn takes the mark of an answer in place of those that the call has shown: the runtime has found them in its history.
func (s *markSet) learn(shown [][]byte, m *wire.ReplyMessage) error {
	if len(m.State) == 0 { // nothing was seen
		return nil
	}
	if len(m.State) > wire.MaxMark {
		return fmt.Errorf("%w: the state of the project's data", ErrReply)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, mark := range shown {
		if i := slices.Index(s.newest, string(mark)); i >= 0 {
			s.newest = slices.Delete(s.newest, i, i+1)
			s.replaced = append(s.replaced, string(mark))
		}
	}
	s.replaced = s.replaced[max(0, len(s.replaced)-4*wire.MaxMarks):]
	s.addLocked(string(m.State))
	return nil
}

// marks returns the marks for the next call.
func (s *markSet) marks() (marks [][]byte) {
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
