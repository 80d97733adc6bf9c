package rootsecrets

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// rootOrigins records which recovery created each root. It is stored inside the secrets, so only a party that knows the
// newest root can change it. A signature would not protect it, because former operators may know the identity key.
type rootOrigins struct {
	_         struct{} `cbor:",toarray"`
	Epochs    []uint64 // for each root, from generation 1; 0 if genesis, or a recovery below feature level 14, made the root
	Operators [32]byte // hash of the operators who authorized the last of these recoveries
}

// checkEpochs checks that the nonzero epochs increase, that at least one exists, and that each belongs to one of the
// roots. The first root never has an epoch, because genesis creates it.
func (o *rootOrigins) checkEpochs(generations int) error {
	last := uint64(0)
	for i, epoch := range o.Epochs {
		isFirstRoot := i == 0
		if epoch != 0 && (isFirstRoot || epoch <= last || epoch > api.MaxEpoch) {
			return fmt.Errorf("%w: the root of generation %d cannot be of epoch %d", ErrSecrets, i+1, epoch)
		}
		last = max(last, epoch)
	}
	if last == 0 || len(o.Epochs) > generations {
		return fmt.Errorf("%w: their epochs do not fit their roots", ErrSecrets)
	}
	return nil
}

func hashOperators(o *api.Operators) ([32]byte, error) {
	raw, err := api.MarshalCanonical([]any{"claviger/root-operators/v1", o})
	return sha256.Sum256(raw), err
}

// NextEpoch is like NextGeneration, and also records the epoch and the operators of the recovery. The archives of that epoch are
// encrypted under the new root. Builds below feature level 14 cannot read the result.
func (s *Secrets) NextEpoch(epoch uint64, openedBy *api.Operators) (*Secrets, error) {
	next, err := s.NextGeneration()
	if err != nil {
		return nil, err
	}
	next.origins = &rootOrigins{Epochs: append(s.RootEpochs(), epoch)}
	if next.origins.Operators, err = hashOperators(openedBy); err != nil {
		return nil, err
	}
	if err := next.origins.checkEpochs(len(next.roots)); err != nil {
		return nil, err
	}
	return next, nil
}

// RootEpochs returns the epoch of each root, beginning with generation 1. The epoch is 0 if NextEpoch did not make the root.
func (s *Secrets) RootEpochs() []uint64 {
	epochs := make([]uint64, len(s.roots))
	if s.origins != nil {
		copy(epochs, s.origins.Epochs)
	}
	return slices.Clip(epochs)
}

// OpenedBy reports whether these operators were given to the last NextEpoch.
func (s *Secrets) OpenedBy(o *api.Operators) bool {
	hash, err := hashOperators(o)
	return err == nil && s.origins != nil && hash == s.origins.Operators
}

// ArchiveKey returns the 32-byte key that encrypts one server's archive of the Raft log. The key is derived from the newest root
// if NextEpoch made that root. Otherwise it is derived from the first root.
func (s *Secrets) ArchiveKey(serverID [32]byte) (secret.Key, error) {
	if n := len(s.roots); n > 0 && s.RootEpochs()[n-1] != 0 { // NextEpoch made the newest root
		return s.ArchiveKeyOf(uint64(n), serverID)
	}
	return s.ArchiveKeyOf(api.FirstGeneration, serverID)
}

// ArchiveKeyOf returns the archive key that is derived from the root of a generation. A recovery needs it for archives of earlier
// epochs.
func (s *Secrets) ArchiveKeyOf(generation uint64, serverID [32]byte) (secret.Key, error) {
	root, err := Root(s, generation)
	if err != nil {
		return secret.Key{}, err
	}
	return root.Derive("claviger/archive/v1/"+hex.EncodeToString(serverID[:]), 32)
}
