package state

import (
	"fmt"
	"slices"
)

// MaxGenerations bounds the root generations of a cluster.
const MaxGenerations = 256

// RestoresLeft returns how often a cluster can still be recovered, if its newest root has this generation.
func RestoresLeft(generation uint64) uint64 { return MaxGenerations - min(generation, MaxGenerations) }

// CommitRoots permanently records which root secret belongs to each generation. The state holds only the id of a root, and
// never the root itself. The id is derived from the root, and reveals nothing about it (kds.Secrets.GenerationIDs).
// Generation numbers alone cannot distinguish roots, because two recoveries from the same old state use the same number.
//
// The entry comes before the first admission of an epoch. In a cluster that was bootstrapped below LevelRoots, it comes when
// the cluster reaches that level.
type CommitRoots struct {
	_     struct{} `cbor:",toarray"`
	Epoch uint64
	IDs   [][32]byte // of all generations, from 1; distinct
}

// Committed is the result of CommitRoots.
type Committed struct{ Generation uint64 }

func (*CommitRoots) kindNumber() uint64    { return kindCommitRoots }
func (*CommitRoots) requiredLevel() uint64 { return LevelRoots }

func (e *CommitRoots) checkWellFormed() error {
	if e.Epoch == 0 || len(e.IDs) == 0 {
		return fmt.Errorf("%w: epochs and generations count from 1", ErrEntry)
	}
	if err := checkRootIDs(e.IDs); err != nil {
		return fmt.Errorf("%w: %w", ErrEntry, err)
	}
	return nil
}

func checkRootIDs(list [][32]byte) error {
	if len(list) > MaxGenerations {
		return fmt.Errorf("%d root generations, at most %d", len(list), MaxGenerations)
	}
	for i, id := range list {
		if id == [32]byte{} || slices.Contains(list[:i], id) {
			return fmt.Errorf("the id of root generation %d is zero, or another's", i+1)
		}
	}
	return nil
}

// commitRootIDs adds the ids of new generations. An existing id never changes. A repeated entry changes nothing.
func (d *data) commitRootIDs(e *CommitRoots) (any, error) {
	switch {
	case e.Epoch != d.epoch:
		return nil, ErrEpoch
	case uint64(len(e.IDs)) != d.generation:
		return nil, fmt.Errorf("%w: %d ids for %d generations", ErrGeneration, len(e.IDs), d.generation)
	case !slices.Equal(e.IDs[:len(d.rootIDs)], d.rootIDs):
		return nil, ErrRoots
	}
	d.rootIDs = e.IDs
	return Committed{d.generation}, nil
}

// missesRootID reports whether a generation has no id yet, although the feature level requires ids. Until the id is committed, no
// node gets the roots and no key is released.
func (d *data) missesRootID() bool {
	return d.level >= LevelRoots && uint64(len(d.rootIDs)) < d.generation
}
