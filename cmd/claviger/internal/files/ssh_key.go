package files

import (
	"crypto/ed25519"
	"fmt"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// CheckNewSSHKey refuses an Ed25519 key of small order, for which anybody can forge signatures. The parsers must accept
// such a key, so that stored policies stay readable. New keys therefore need this separate check.
func CheckNewSSHKey(key govern.Key) error {
	parsed, err := ssh.ParsePublicKey(key.Wire)
	if err != nil {
		return err
	}
	plain, ok := parsed.(ssh.CryptoPublicKey)
	if !ok {
		return nil
	}
	point, isEd25519 := plain.CryptoPublicKey().(ed25519.PublicKey)
	if isEd25519 && api.CheckSigningKeys(point) != nil {
		return fmt.Errorf("anybody can sign for the key %s, because it has small order; make one with 'ssh-keygen -t ed25519'", key.Fingerprint())
	}
	return nil
}

// maxSSHKeyFile bounds the size of a public SSH key file, in bytes.
const maxSSHKeyFile = 4 << 10

// ReadSSHKey returns the public key of a new team member or approver. Its argument is either the key itself, or the path
// of a .pub file.
func ReadSSHKey(s *cli.Streams, name string) (govern.Key, error) {
	if key, err := govern.ParseKey(name); err == nil {
		return key, CheckNewSSHKey(key)
	}
	raw, err := s.ReadText(name, maxSSHKeyFile)
	if err != nil {
		return govern.Key{}, err
	}
	key, err := govern.ParseKey(string(raw))
	if err != nil {
		return govern.Key{}, cli.Usagef("%s: %w", name, err)
	}
	if err := CheckNewSSHKey(key); err != nil {
		return govern.Key{}, cli.Usagef("%s: %w", name, err)
	}
	return key, nil
}
