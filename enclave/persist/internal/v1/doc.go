// Package v1 reads encrypted stores in the format of the first release: two files, of which the live one holds a sealed
// checkpoint and after it one sealed, hash-chained record for each commit. All of a store is in memory.
//
// enclave/persist/DESIGN.md describes the format. Package v1test writes it, for tests.
package v1

import (
	"errors"
	"io"

	"github.com/claviger/claviger/enclave/secret"
)

// Errors of reading. Package persist gives them to its users.
var (
	ErrCorrupt  = errors.New("persist: the store is damaged or was tampered with")
	ErrWrongKey = errors.New("persist: the store was encrypted with another key")
)

// File is one of the two files.
type File interface {
	io.ReaderAt
	Size() (int64, error)
}

// State is what a store holds.
type State struct{ s *fileState }

// Read returns the newer complete state of two files, nil where there is no file. At least one must have bytes.
func Read(files [2]File, key secret.Key, name string) (*State, error) {
	var states [2]*fileState
	var errs [2]error
	used, last := 0, 0
	for i, f := range files {
		if f == nil {
			continue
		}
		n, err := f.Size()
		if err != nil {
			return nil, err
		}
		if n == 0 {
			continue
		}
		used, last = used+1, i
		states[i], errs[i] = readFile(f, key, name)
	}
	s, err := states[last], errs[last]
	if used == 2 {
		s, _, err = chooseOf(states, errs)
	}
	if err != nil {
		return nil, err
	}
	return &State{s}, nil
}

// Head returns the sequence of the newest commit, from 1, its hash, and the hash of the one before.
func (s *State) Head() (seq uint64, hash, before [32]byte) { return s.s.seq, s.s.hash, s.s.prev }

// Ascend calls yield with all entries in the order of their keys until it returns false.
func (s *State) Ascend(yield func(key string, value []byte) bool) {
	s.s.tree.Ascend(func(e entry) bool { return yield(e.key, e.value) })
}
