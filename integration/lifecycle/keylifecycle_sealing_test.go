//go:build linux

package lifecycle

import (
	"context"
	"crypto/cipher"
	"encoding/hex"
	"fmt"
	"os"
	"syscall"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/integration/internal/workloadtest"
	"github.com/claviger/claviger/internal/testing/harness"
)

// sealingUser is the workloadDriver of a program that calls claviger.Open. It encrypts each entry with a key from Keys.Key, and seals the
// result together with that key's version. So an entry is readable only if both kinds of key are unchanged. doc.go defines the terms.
type sealingUser struct {
	guestUser
	pin        string // obtained once at the start, so it must stay valid after recoveries
	keys       *claviger.Keys
	keyVersion byte // for new entries
}

func (s *sealingUser) create() (err error) {
	s.keyVersion = byte(s.c.tenant.counter)
	s.pin, err = s.c.y.command(nil, "policy", "show", s.c.tenant.policyName(), "--pin")
	if err != nil {
		return err
	}
	if err := s.guestUser.create(); err != nil {
		return err
	}
	s.c.y.T.Cleanup(func() { s.stop(syscall.SIGTERM) })
	return s.start()
}

func (s *sealingUser) start() (err error) {
	y := s.c.y
	ctx, cancel := context.WithTimeout(y.T.Context(), harness.Timeout)
	defer cancel()
	s.keys, err = workloadtest.OpenKeys(ctx, s.pin, guestImage, map[string]string{
		"CLAVIGER_SIM":         y.path("world.json"),
		"CLAVIGER_MACHINE":     s.c.machine,
		"CLAVIGER_SIM_KIND":    string(y.vm),
		"CLAVIGER_SIM_VERSION": fmt.Sprint(y.version),
	})
	return err
}

func (s *sealingUser) stop(syscall.Signal) {
	if s.keys == nil {
		return
	}
	if err := s.keys.Close(); err != nil {
		s.c.y.T.Errorf("closing the keys: %v", err)
	}
}

func (s *sealingUser) restore(from string, interrupt bool) error {
	if err := s.guestUser.restore(from, interrupt); err != nil {
		return err
	}
	return s.start()
}

func (s *sealingUser) cipherOf(ctx context.Context, version byte) (cipher.AEAD, error) {
	key, err := s.keys.Key(ctx, "db", uint64(version))
	if err != nil {
		return nil, err
	}
	return gcmOf(hex.EncodeToString(key))
}

func (s *sealingUser) write(number int, text string) error {
	ctx, cancel := context.WithTimeout(s.c.y.T.Context(), harness.Timeout)
	defer cancel()
	gcm, err := s.cipherOf(ctx, s.keyVersion)
	if err != nil {
		return err
	}
	blob, err := s.keys.Seal(ctx, gcm.Seal([]byte{s.keyVersion}, nil, []byte(text), nil), nil)
	if err != nil {
		return err
	}
	return os.WriteFile(s.file(number), blob, 0o600)
}

func (s *sealingUser) read() ([]string, error) {
	ctx, cancel := context.WithTimeout(s.c.y.T.Context(), harness.Timeout)
	defer cancel()
	ciphers := map[byte]cipher.AEAD{}
	return s.decryptAll(func(blob []byte) ([]byte, error) {
		entry, err := s.keys.Unseal(ctx, blob, nil)
		if err != nil {
			return nil, err
		}
		version, ciphertext := entry[0], entry[1:]
		if ciphers[version] == nil {
			ciphers[version], err = s.cipherOf(ctx, version)
			if err != nil {
				return nil, err
			}
		}
		return ciphers[version].Open(nil, nil, ciphertext, nil)
	})
}

func (s *sealingUser) holder() string { return ":" + guestImage + "/" }

// reencrypt restarts the program with the newest key version, and rewrites all entries. The approvers then confirm that with 'key moved'.
func (s *sealingUser) reencrypt(bool) error {
	s.keyVersion = byte(s.c.tenant.counter)
	if err := s.c.restart(syscall.SIGTERM); err != nil {
		return err
	}
	texts, err := s.read()
	if err != nil {
		return err
	}
	for number, text := range texts {
		if err := s.write(number, text); err != nil {
			return err
		}
	}
	_, err = s.c.command("key", "moved", s.c.tenant.policyName(), "program:"+guestImage+"/seal", "named:"+guestImage+"/key/db",
		"--key-version", fmt.Sprint(s.keyVersion), "--key", "approver")
	return err
}
