package records

import (
	"encoding/binary"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

const (
	// PrefixSecret is followed by the name of a secret. It does not start with prefixSystem, so that hosts which do not
	// support secrets still delete them with the project.
	PrefixSecret = "secret/"
	// keySecretChanges counts the changes to the secrets. It survives a deletion of the project.
	keySecretChanges = "s/secrets"
)

type storedSecret struct {
	Value   []byte `cbor:"1,keyasint,omitempty"`
	Changed int64  `cbor:"2,keyasint"` // Unix seconds
}

// Secrets are all secrets of a project in one state of its store.
type Secrets struct {
	Changes uint64            // the result of SecretChanges
	List    []wire.Secret     // sorted by name
	Info    []wire.SecretInfo // in the same order
}

// Find returns the value of a secret.
func (s *Secrets) Find(name string) (value []byte, found bool) {
	index, found := slices.BinarySearchFunc(s.List, name, func(s wire.Secret, name string) int { return strings.Compare(s.Name, name) })
	if !found {
		return nil, false
	}
	return s.List[index].Value, true
}

// SecretChanges returns how often the secrets have changed.
func SecretChanges(tx *persist.Tx) (uint64, error) {
	raw, _, err := tx.Get([]byte(keySecretChanges))
	if len(raw) != 8 { // no counter has been stored yet, or it could not be read
		return 0, err
	}
	return binary.BigEndian.Uint64(raw), err
}

// ReadSecrets reads all secrets.
func ReadSecrets(tx *persist.Tx) (s Secrets, err error) {
	for key, raw := range tx.Prefix([]byte(PrefixSecret)) {
		stored, err := wire.DecodeOpen[storedSecret](raw)
		if err != nil {
			return Secrets{}, err
		}
		name := string(key[len(PrefixSecret):])
		s.List = append(s.List, wire.Secret{Name: name, Value: stored.Value})
		s.Info = append(s.Info, wire.SecretInfo{Name: name, Bytes: len(stored.Value), Changed: time.Unix(stored.Changed, 0).UTC()})
	}
	s.Changes, err = SecretChanges(tx) // this also returns a read error that has ended the loop early
	return s, err
}

// PutSecret sets a secret.
func PutSecret(tx *persist.Tx, s wire.Secret, now time.Time) error {
	if err := Put(tx, []byte(PrefixSecret+s.Name), storedSecret{s.Value, now.Unix()}); err != nil {
		return err
	}
	return countSecretChange(tx)
}

// DeleteSecret deletes a secret.
func DeleteSecret(tx *persist.Tx, name string) error {
	if err := tx.Delete([]byte(PrefixSecret + name)); err != nil {
		return err
	}
	return countSecretChange(tx)
}

func countSecretChange(tx *persist.Tx) error {
	n, err := SecretChanges(tx)
	if err != nil {
		return err
	}
	return tx.Put([]byte(keySecretChanges), binary.BigEndian.AppendUint64(nil, n+1))
}
