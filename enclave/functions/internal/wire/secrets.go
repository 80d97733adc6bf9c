package wire

import (
	"fmt"
	"time"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// Limits of a project's secrets.
const (
	MaxSecret      = 64 << 10  // bytes of one value
	MaxSecrets     = 128       // number of secrets
	MaxSecretBytes = 256 << 10 // bytes of all values
)

// Secret is a name and its value in an OrderMessage. An order to delete secrets has only their names.
type Secret struct {
	Name  string `cbor:"1,keyasint"`
	Value []byte `cbor:"2,keyasint,omitempty"`
}

// Format implements fmt.Formatter. It leaves the value out.
func (s Secret) Format(f fmt.State, _ rune) { fmt.Fprint(f, s.Name) }

// SecretInfo describes a secret without its value.
type SecretInfo struct {
	Name    string    `json:"name"`
	Bytes   int       `json:"bytes"`
	Changed time.Time `json:"changed"` // by the host's clock
}

// SecretList is the result of OrderSecrets.
type SecretList struct {
	// Version increases with each change and each deployment. An order that changes secrets names the version, and is refused
	// under any other. So the untrusted host cannot hold an order back and deliver it after a later one.
	Version uint64       `json:"version"`
	Secrets []SecretInfo `json:"secrets"`
}

var secretName = lazyregexp.New(`^[A-Za-z_][A-Za-z0-9_]{0,127}$`)

// CheckSecret refuses an invalid name or a value that is too large. The error does not quote an invalid name, because the
// user may have entered the secret value in its place.
func CheckSecret(s Secret) error {
	if !secretName.MatchString(s.Name) {
		return fmt.Errorf(`%w: a secret name must have 1 to 128 ASCII letters, digits and "_", and must not start with a digit`, ErrFormat)
	}
	if len(s.Value) > MaxSecret {
		return fmt.Errorf("%w: a secret can have at most %d bytes, and %s has %d", ErrTooLarge, MaxSecret, s.Name, len(s.Value))
	}
	return nil
}

// CheckSecrets refuses a list that is empty, has an invalid secret, or exceeds the limits of a project.
func CheckSecrets(list []Secret) error {
	if len(list) == 0 {
		return fmt.Errorf("%w: no secret is specified", ErrFormat)
	}
	total := 0
	for _, s := range list {
		if err := CheckSecret(s); err != nil {
			return err
		}
		total += len(s.Value)
	}
	if len(list) > MaxSecrets || total > MaxSecretBytes {
		return fmt.Errorf("%w: a project can have at most %d secrets with %d bytes in all, not %d with %d",
			ErrTooLarge, MaxSecrets, MaxSecretBytes, len(list), total)
	}
	return nil
}
