package derive

import (
	"crypto/sha256"
	"fmt"
)

// Registers returns the id under which the cluster keeps the rollback registers of a constraint or policy. The id is a hash of
// realm and binding, and is not secret.
func Registers(r Realm, b Binding) ([32]byte, error) {
	if err := r.checkKnown(); err != nil {
		return [32]byte{}, err
	}
	raw, err := codec.Marshal([]any{"claviger/registers/v1", string(r), b})
	if err != nil {
		return [32]byte{}, fmt.Errorf("%w: %w", ErrParams, err)
	}
	return sha256.Sum256(raw), nil
}
