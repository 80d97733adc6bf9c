package state

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// StatesPart carries one piece of a list that is too long for one entry. The list names the store states that approvers or
// operators want rollback registers to accept, for example after backups were restored. A StatesPart changes no register.
// The statement comes after the parts, and contains the hash of the whole list. A node proposes parts only after it has
// tested the statement with the whole list (see Machine.Plan).
type StatesPart struct {
	_     struct{} `cbor:",toarray"`
	List  [32]byte // hash, see api.EncodeStates
	Place uint64   // index among the parts, from 0
	Data  []byte   // 1 to MaxPart bytes
}

// PartKept is the result of StatesPart.
type PartKept struct{}

// ErrParts means that parts of a list are missing from the state. Either other lists have replaced the list, or its
// statement has been carried out.
var ErrParts = errors.New("state: the list of accepted states is incomplete; send the statement again")

const (
	// maxLists is how many lists the state keeps. A further list replaces the list whose last part is the oldest.
	maxLists = 8
	maxParts = (api.MaxLongStates + MaxPart - 1) / MaxPart // of one list; the division rounds up
	// Size limits for one encoded list and for all lists together, in bytes.
	maxListSize  = maxParts*(MaxPart+8) + 64
	maxListsSize = maxLists * maxListSize
)

// partialList holds the parts of one list that have arrived so far.
type partialList struct {
	_     struct{} `cbor:",toarray"`
	Hash  [32]byte
	Parts [][]byte
}

// partialLists are the lists whose statements have not been carried out yet. The list with the newest part is the last.
type partialLists []partialList

func (*StatesPart) kindNumber() uint64    { return kindStatesPart }
func (*StatesPart) requiredLevel() uint64 { return LevelLongLists }

func (e *StatesPart) checkWellFormed() error {
	if e.List == [32]byte{} || e.Place >= maxParts || len(e.Data) == 0 || len(e.Data) > MaxPart {
		return fmt.Errorf("%w: part %d of a list of states, with %d bytes", ErrEntry, e.Place, len(e.Data))
	}
	return nil
}

// storeListPart stores the next part of a list. It also accepts a part that is already stored, because two nodes may send the
// same list at the same time.
func (d *data) storeListPart(e *StatesPart) (any, error) {
	parts := slices.Clone(d.partialLists.partsOf(e.List))
	switch have := uint64(len(parts)); {
	case e.Place > have:
		return nil, ErrParts
	case e.Place == have:
		parts = append(parts, e.Data)
	default:
		parts[e.Place] = e.Data
	}
	d.partialLists = keepLast(maxLists, d.partialLists.withoutList(e.List), partialList{Hash: e.List, Parts: parts})
	return PartKept{}, nil
}

// listsThatFitSnapshot returns the partial lists that the state may keep. The size limit of a snapshot includes space for
// only one list. Further lists use the space that is meant for the registers beyond MaxRegisters. So once there are more
// than MaxRegisters registers, only the newest list is kept.
func (d *data) listsThatFitSnapshot() partialLists {
	if len(d.partialLists) > 1 && d.registers.live.count > MaxRegisters {
		return keepLast(1, d.partialLists)
	}
	return d.partialLists
}

func (l partialLists) partsOf(hash [32]byte) [][]byte {
	if at := slices.IndexFunc(l, func(list partialList) bool { return list.Hash == hash }); at >= 0 {
		return l[at].Parts
	}
	return nil
}

func (l partialLists) withoutList(hash [32]byte) partialLists {
	return withoutMatches(l, func(list partialList) bool { return list.Hash == hash })
}

// assembleList returns the list that is attached to a statement. If none is attached, it joins the stored parts.
func (l partialLists) assembleList(hash [32]byte, attached []byte) ([]byte, error) {
	if len(attached) > 0 {
		return attached, nil
	}
	states := slices.Concat(l.partsOf(hash)...)
	if len(states) == 0 {
		return nil, ErrParts
	}
	return states, nil
}

// missingParts splits an encoded list of states into parts, and returns a StatesPart for each part that is not stored yet.
func (l partialLists) missingParts(hash [32]byte, states []byte) (entries []Entry) {
	have := l.partsOf(hash)
	for i, part := range slices.Collect(slices.Chunk(states, MaxPart)) {
		if i >= len(have) || !bytes.Equal(have[i], part) {
			entries = append(entries, &StatesPart{List: hash, Place: uint64(i), Data: part})
		}
	}
	return entries
}

func (l partialLists) checkRestored() error {
	if len(l) > maxLists {
		return ErrFull
	}
	for i := range l {
		isDuplicate := l[:i].partsOf(l[i].Hash) != nil
		if len(l[i].Parts) == 0 || isDuplicate {
			return errors.New("a list of accepted states is empty, or there twice")
		}
		for place, part := range l[i].Parts {
			entry := StatesPart{List: l[i].Hash, Place: uint64(place), Data: part}
			if err := entry.checkWellFormed(); err != nil {
				return err
			}
		}
	}
	return nil
}
