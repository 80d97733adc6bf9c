package state

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// StatesPart is a piece of a list of accepted states that is too long for one entry. It changes no register: the statement that follows has the
// hash of the whole list. A node proposes parts only for a statement that it has tried with its list, see Machine.Plan.
type StatesPart struct {
	_     struct{} `cbor:",toarray"`
	List  [32]byte // hash, see api.EncodeStates
	Place uint64   // among the parts, from 0
	Data  []byte   // 1 to MaxPart bytes
}

// PartKept is the result of StatesPart.
type PartKept struct{}

// ErrParts says that the state lacks parts of a list, because other lists have taken its place or its statement has been carried out.
var ErrParts = errors.New("state: the list of accepted states has not arrived whole; send the statement again")

const (
	// maxLists is how many lists the state keeps. The one that has had no part for the longest time gives way.
	maxLists = 8
	maxParts = (api.MaxLongStates + MaxPart - 1) / MaxPart // of a list
	// Bounds of one encoded list and of all, in bytes.
	maxListSize  = maxParts*(MaxPart+8) + 64
	maxListsSize = maxLists * maxListSize
)

// list is what has arrived of a list of accepted states.
type list struct {
	_     struct{} `cbor:",toarray"`
	Hash  [32]byte
	Parts [][]byte
}

// lists wait for their statements. The one with the newest part is the last.
type lists []list

func (*StatesPart) kind() uint64  { return kindStatesPart }
func (*StatesPart) needs() uint64 { return LevelLongLists }

func (e *StatesPart) check() error {
	if e.List == [32]byte{} || e.Place >= maxParts || len(e.Data) == 0 || len(e.Data) > MaxPart {
		return fmt.Errorf("%w: part %d of a list of states, with %d bytes", ErrEntry, e.Place, len(e.Data))
	}
	return nil
}

// statesPart takes the next part, or one that is there already: two nodes may send the same list at the same time.
func (d *data) statesPart(e *StatesPart) (any, error) {
	parts := slices.Clone(d.lists.parts(e.List))
	switch have := uint64(len(parts)); {
	case e.Place > have:
		return nil, ErrParts
	case e.Place == have:
		parts = append(parts, e.Data)
	default:
		parts[e.Place] = e.Data
	}
	d.lists = keepLast(maxLists, d.lists.without(e.List), list{Hash: e.List, Parts: parts})
	return PartKept{}, nil
}

// keptLists returns the lists that a snapshot has room for. The largest snapshot has room for one. The others borrow that of the registers beyond
// MaxRegisters, as long as there are none.
func (d *data) keptLists() lists {
	if len(d.lists) > 1 && d.registers.cells.count > MaxRegisters {
		return keepLast(1, d.lists)
	}
	return d.lists
}

func (l lists) parts(hash [32]byte) [][]byte {
	if at := slices.IndexFunc(l, func(l list) bool { return l.Hash == hash }); at >= 0 {
		return l[at].Parts
	}
	return nil
}

func (l lists) without(hash [32]byte) lists {
	return without(l, func(l list) bool { return l.Hash == hash })
}

// whole returns the list that is beside a statement, or else the one that has come in parts.
func (l lists) whole(hash [32]byte, beside []byte) ([]byte, error) {
	if len(beside) > 0 {
		return beside, nil
	}
	states := slices.Concat(l.parts(hash)...)
	if len(states) == 0 {
		return nil, ErrParts
	}
	return states, nil
}

// missing returns the parts of a list that are not there.
func (l lists) missing(hash [32]byte, states []byte) (entries []Entry) {
	have := l.parts(hash)
	for i, part := range slices.Collect(slices.Chunk(states, MaxPart)) {
		if i >= len(have) || !bytes.Equal(have[i], part) {
			entries = append(entries, &StatesPart{List: hash, Place: uint64(i), Data: part})
		}
	}
	return entries
}

// check finds what Apply would not have left behind.
func (l lists) check() error {
	if len(l) > maxLists {
		return ErrFull
	}
	for i := range l {
		if len(l[i].Parts) == 0 || l[:i].parts(l[i].Hash) != nil {
			return errors.New("a list of accepted states is empty, or there twice")
		}
		for place, part := range l[i].Parts {
			if err := (&StatesPart{List: l[i].Hash, Place: uint64(place), Data: part}).check(); err != nil {
				return err
			}
		}
	}
	return nil
}
