package app

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"sync"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

// usedKeysFile is a second record of the keys that a build without a policy has used. The cluster's record is limited to a few hundred
// keys, and a recovery can lose it. The file is sealed to the build, so the host cannot add a name.
type usedKeysFile struct {
	app  *App
	mu   sync.Mutex
	full bool
}

// usedKey is an entry of that file.
type usedKey struct{ Name, Purpose string }

// maxUsedKeysFile limits the file's size, in bytes. That is enough for 3,000 of the longest names.
const maxUsedKeysFile = 1 << 20

// path returns the file's path. It includes a hash of the build, because another build may run in the same directory.
func (f *usedKeysFile) path() string {
	build := sha256.Sum256([]byte(f.app.buildConstraint))
	return filepath.Join(f.app.dataDir, fmt.Sprintf("%s.%x.keys", f.app.cfg.Name, build[:4]))
}

func (f *usedKeysFile) newSealer() (*seal.Sealer, error) {
	return seal.New(seal.Config{Keys: f.app.Cluster, Constraints: []string{f.app.buildConstraint}, Name: f.app.keyName("used")})
}

// readKeys returns the keys in the file, or none if the file is missing.
func (f *usedKeysFile) readKeys(ctx context.Context) (used []usedKey, _ error) {
	sealed, err := durable.Read(f.path(), maxUsedKeysFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	s, err := f.newSealer()
	if err != nil {
		return nil, err
	}
	defer s.Close()
	text, err := s.Unseal(ctx, sealed, nil)
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal(text, &used)
	return used, err
}

const (
	// nearlyFullBytes is the size above which the cluster's record may have refused a name. The cluster allows a build 64 KiB.
	nearlyFullBytes = 56 << 10
	// holdOverheadBytes is what the cluster charges for each name, besides its text.
	holdOverheadBytes = 128
)

// readOrWarn reads the keys for a handover. It logs a warning if the file and the cluster's record together may be incomplete. The file can
// be missing or outdated after a restore, because backups do not include it.
func (f *usedKeysFile) readOrWarn(ctx context.Context, inCluster []api.PolicyHolder) []usedKey {
	used, readErr := f.readKeys(ctx)
	size := 0
	for _, h := range inCluster {
		size += holdOverheadBytes + len(h.Name)
	}
	if size > nearlyFullBytes {
		f.app.Log.Warn(
			"this build has more keys than the cluster can list, so it offers the policy those in its local key list. If that file is full or was restored, make the build use each of its keys once",
			"file", f.path(), "keys", len(used))
	}
	if len(used) > 0 {
		return used
	}

	// Without the file, only the cluster's record is left. Look up a key name to learn whether a recovery may have lost entries.
	n, err := f.app.policyKeys.Name(ctx, f.app.keyName(sealName))
	holdsConfirmed := err == nil && n.Confirmed() == nil
	if readErr != nil || !holdsConfirmed {
		f.app.Log.Warn(
			"this build's key list may be incomplete. If a recovery has lost entries, make the build use each of its keys once, so that it offers them to the policy",
			"file", f.path(), "error", cmp.Or(readErr, fs.ErrNotExist))
	}
	return nil
}

// addKey adds a key to the file, unless it is already there.
func (f *usedKeysFile) addKey(ctx context.Context, key usedKey) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.full { // this was logged once, and the handover warns again
		return nil
	}
	used, err := f.readKeys(ctx)
	if err != nil || slices.Contains(used, key) {
		return err
	}
	s, err := f.newSealer()
	if err != nil {
		return err
	}
	defer s.Close()
	text, err := json.Marshal(append(used, key))
	if err != nil {
		return err
	}
	sealed, err := s.Seal(ctx, text, nil)
	if err != nil {
		return err
	}
	if len(sealed) > maxUsedKeysFile {
		f.full = true
		return errors.New("the file is full")
	}
	return durable.Replace(f.path(), sealed, 0o600)
}
