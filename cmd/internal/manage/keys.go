package manage

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/api"
)

// ReplaceKeyAdvice says how operators regain a machine without losing its data.
const ReplaceKeyAdvice = "Keep its disk. Use another admin key, or put your public key into " + manageapi.SetupKeyFile +
	" on that disk, as docs/how-to/nodes.md describes"

// CallerKey returns the Ed25519 public key with which the client authenticated in the TLS handshake, in hex. It returns
// "" if there is none.
func CallerKey(c *tls.ConnectionState) string {
	if len(c.PeerCertificates) == 0 {
		return ""
	}
	key, _ := c.PeerCertificates[0].PublicKey.(ed25519.PublicKey)
	return hex.EncodeToString(key)
}

// keyring contains the management keys that a machine accepts: the setup key, and those of the access file. If one of
// the two files is malformed, that file grants nothing, but the other still applies.
type keyring struct {
	setup               string // hex
	access              manageapi.Access
	setupErr, accessErr error
}

func parseKeyring(setup, access []byte) *keyring {
	k := &keyring{}
	if text, err := textfile.Text(setup); err != nil {
		k.setupErr = fmt.Errorf("it is %w", err)
	} else if key, err := api.ParseID(strings.ToLower(strings.TrimSpace(string(text)))); err == nil && !key.IsZero() {
		k.setup = key.String()
	} else if len(setup) > 0 {
		k.setupErr = errors.New("it is not a public key of 64 hex digits")
	}
	k.access, k.accessErr = manageapi.ParseAccess(access)
	return k
}

func (k *keyring) roleOf(key string) manageapi.Role {
	if key != "" && key == k.setup {
		return manageapi.Admin
	}
	return k.access.RoleOf(key)
}

func (k *keyring) hasAdmin() bool {
	return k.setup != "" || slices.ContainsFunc(k.access, func(g manageapi.Grant) bool { return g.Role == manageapi.Admin })
}

// RoleOf returns the role of a key in hex. It reads only memory, so metrics are still served when the disk hangs.
func (s *Settings) RoleOf(key string) manageapi.Role { return s.keys.Load().roleOf(key) }

// Claimed reports whether the machine has an admin key.
func (s *Settings) Claimed() bool { return s.keys.Load().hasAdmin() }

// ReloadKeys reads the keys from the disk. If either file cannot be read, the previous keys stay in force. On the first
// call there are no previous keys, so it uses whichever file it can read.
func (s *Settings) ReloadKeys() {
	s.reloading.Lock()
	defer s.reloading.Unlock()
	setup, setupErr := s.readKeyFile(manageapi.SetupKeyFile)
	access, accessErr := s.readKeyFile(manageapi.AccessFile)
	readErr := errors.Join(setupErr, accessErr)
	s.logKeyReadError(readErr)
	isFirstCall := s.keys.CompareAndSwap(nil, &keyring{})
	if readErr != nil && !isFirstCall {
		return
	}
	after := parseKeyring(setup, access)
	before := s.keys.Swap(after)
	setupBroke := after.setupErr != nil && before.setupErr == nil
	accessBroke := after.accessErr != nil && before.accessErr == nil
	if setupBroke || accessBroke {
		s.Log.Error("a file with management keys is malformed, and is ignored", manageapi.SetupKeyFile, after.setupErr, manageapi.AccessFile, after.accessErr)
	}
}

// readKeyFile treats a missing file as an empty one.
func (s *Settings) readKeyFile(name string) ([]byte, error) {
	raw, err := s.Folder.Read(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return raw, err
}

// logKeyReadError logs only changes, because the keys are read every second. The caller holds s.reloading.
func (s *Settings) logKeyReadError(err error) {
	reason := ""
	if err != nil {
		reason = err.Error()
	}
	if reason == s.keyReadError {
		return
	}
	s.keyReadError = reason
	if err == nil {
		s.Log.Info("the management keys can be read again")
		return
	}
	s.Log.Error("cannot read the management keys, so changes to them have no effect; check the disk and these files", "reason", reason)
}

// watchKeys reloads the keys every second. An operator can therefore replace a lost key without a restart, by attaching
// an inbox disk whose files the guest copies into the folder.
func (s *Settings) watchKeys(ctx context.Context) {
	for pause.For(ctx, time.Second) == nil {
		s.ReloadKeys()
	}
}

// Claim makes the given key the machine's only management key, and removes all files that an earlier owner may have sent. The
// caller holds the lock, and has checked that the machine has no data.
func (s *Settings) Claim(key string) error {
	defer s.ReloadKeys()
	for _, name := range s.fileNames() {
		if name == manageapi.SetupKeyFile {
			continue // replaced last, so that an interruption cannot leave a configuration without an admin key
		}
		if err := s.Folder.Remove(s.diskName(name)); err != nil {
			return err
		}
	}
	return s.Folder.Write(manageapi.SetupKeyFile, strings.NewReader(key+"\n"))
}
