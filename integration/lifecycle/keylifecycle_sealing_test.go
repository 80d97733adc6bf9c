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

// sealingDriver is the workloadDriver of a program that calls claviger.Open. It encrypts each entry with a key from Keys.Key, and seals the
// result together with that key's version. So an entry is readable only if both kinds of key are unchanged. doc.go defines the terms.
type sealingDriver struct {
	guestDriver
	pin        string // obtained once at the start, so it must stay valid after recoveries
	keys       *claviger.Keys
	keyVersion byte // for new entries
}

func (s *sealingDriver) setUp() (err error) {
	s.keyVersion = byte(s.workload.tenant.counter)
	s.pin, err = s.workload.env.runClaviger(nil, "policy", "show", s.workload.tenant.policyName(), "--pin")
	if err != nil {
		return err
	}
	if err := s.guestDriver.setUp(); err != nil {
		return err
	}
	s.workload.env.T.Cleanup(func() { s.stopWith(syscall.SIGTERM) })
	return s.startWorkload()
}

func (s *sealingDriver) startWorkload() (err error) {
	env := s.workload.env
	ctx, cancel := context.WithTimeout(env.T.Context(), harness.Timeout)
	defer cancel()
	s.keys, err = workloadtest.OpenKeys(ctx, s.pin, guestImage, map[string]string{
		"CLAVIGER_SIM":         env.filePath("world.json"),
		"CLAVIGER_MACHINE":     s.workload.machine,
		"CLAVIGER_SIM_KIND":    string(env.vm),
		"CLAVIGER_SIM_VERSION": fmt.Sprint(env.version),
	})
	return err
}

func (s *sealingDriver) stopWith(syscall.Signal) {
	if s.keys == nil {
		return
	}
	if err := s.keys.Close(); err != nil {
		s.workload.env.T.Errorf("closing the keys: %v", err)
	}
}

func (s *sealingDriver) restoreBackup(from string, interrupt bool) error {
	if err := s.guestDriver.restoreBackup(from, interrupt); err != nil {
		return err
	}
	return s.startWorkload()
}

func (s *sealingDriver) cipherOf(ctx context.Context, version byte) (cipher.AEAD, error) {
	key, err := s.keys.Key(ctx, "db", uint64(version))
	if err != nil {
		return nil, err
	}
	return gcmOf(hex.EncodeToString(key))
}

func (s *sealingDriver) writeEntry(number int, text string) error {
	ctx, cancel := context.WithTimeout(s.workload.env.T.Context(), harness.Timeout)
	defer cancel()
	gcm, err := s.cipherOf(ctx, s.keyVersion)
	if err != nil {
		return err
	}
	blob, err := s.keys.Seal(ctx, gcm.Seal([]byte{s.keyVersion}, nil, []byte(text), nil), nil)
	if err != nil {
		return err
	}
	return os.WriteFile(s.entryFile(number), blob, 0o600)
}

func (s *sealingDriver) readEntries() ([]string, error) {
	ctx, cancel := context.WithTimeout(s.workload.env.T.Context(), harness.Timeout)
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

func (s *sealingDriver) holderName() string { return ":" + guestImage + "/" }

// reencryptData restarts the program with the newest key version, and rewrites all entries. The approvers then confirm that with 'key moved'.
func (s *sealingDriver) reencryptData(bool) error {
	s.keyVersion = byte(s.workload.tenant.counter)
	if err := s.workload.restartWith(syscall.SIGTERM); err != nil {
		return err
	}
	texts, err := s.readEntries()
	if err != nil {
		return err
	}
	for number, text := range texts {
		if err := s.writeEntry(number, text); err != nil {
			return err
		}
	}
	moved := []string{"key", "moved", s.workload.tenant.policyName(), "program:" + guestImage + "/seal", "named:" + guestImage + "/key/db",
		"--key-version", fmt.Sprint(s.keyVersion), "--key", "approver"}
	if s.workload.tenant.root < s.workload.env.generation { // only then does the command ask for it; 1 means the version's own root
		moved = append(moved, "--generation", "1")
	}
	_, err = s.workload.runClaviger(moved...)
	return err
}
