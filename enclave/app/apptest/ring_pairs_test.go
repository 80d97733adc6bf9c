package apptest

import (
	"context"
	"errors"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/internal/sealing"
)

const (
	checkedSigning    = "that signing stops"
	checkedEncrypting = "that encrypting to a pair stops"
)

// addPairEntrances lets the rule for new ciphertext judge signatures and age files too. Neither names its version, so the calls go
// below the root package, which reports it.
func (s *ringSequence) addPairEntrances(program *claviger.Keys) {
	keys := (*sealing.Keys)(program)
	sign := func(ctx context.Context) (uint64, error) {
		_, version, err := keys.Sign(ctx, "receipts", nil)
		return version, err
	}
	encryptAndDecrypt := func(ctx context.Context) (uint64, error) {
		file, version, err := keys.Encrypt(ctx, "inbox", nil)
		if err != nil {
			return 0, err
		}
		_, opened, err := keys.Decrypt(ctx, "inbox", file)
		if errors.Is(err, claviger.ErrForeign) && version <= s.disabled {
			return version, nil // judgeCiphertext accepts that version only within a second after the rotation
		}
		if err == nil && opened != version {
			s.t.Errorf("version %d has opened a file of version %d", opened, version)
		}
		return version, err
	}
	s.entrances = append(s.entrances,
		&entrance{name: "Sign", check: checkedSigning, recovery: leaseTime, encrypt: sign},
		&entrance{name: "Encrypt and Decrypt", check: checkedEncrypting, recovery: leaseTime, encrypt: encryptAndDecrypt})
}
