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

// usedKeysFile is a second record of the keys that a build without a policy has used. The cluster's record has room for some hundred
// keys only, and a recovery can lose it. The file is sealed to the build, so the host cannot add a name.
type usedKeysFile struct {
	app  *App
	mu   sync.Mutex
	full bool
}

// usedKey is an entry of that file.
type usedKey struct{ Name, Purpose string }

// maxUsedKeysFile limits the file's size, in bytes. It has room for 3,000 of the longest names.
const maxUsedKeysFile = 1 << 20

// path returns the file's path. It includes a hash of the build, because another build may run in the same directory.
func (f *usedKeysFile) path() string {
	build := sha256.Sum256([]byte(f.app.buildConstraint))
	return filepath.Join(f.app.dataDir, fmt.Sprintf("%s.%x.keys", f.app.cfg.Name, build[:4]))
}

func (f *usedKeysFile) newSealer() (*seal.Sealer, error) {
	return seal.New(seal.Config{Keys: f.app.Cluster, Constraints: []string{f.app.buildConstraint}, Name: f.app.keyName("used")})
}

// readKeys returns no keys if the file is missing.
func (f *usedKeysFile) readKeys(ctx context.Context) (used []usedKey, _ error) {
	sealed, err := durable.Read(f.path(), maxUsedKeysFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	s, err := f.newSealer()
	if err != nil {
		return nil, err
	}
	defer s.Close()
	text, err := s.Unseal(ctx, sealed, nil)
	if err == nil {
		err = json.Unmarshal(text, &used)
	}
	return used, err
}

// nearlyFull is the size in bytes above which the cluster's record may have refused a name. The cluster allows a build 64 KiB, and counts 128
// bytes for each name besides its text.
const nearlyFull = 56 << 10

// readOrWarn reads the keys for a handover. It logs a warning if the file and the cluster's record together may be incomplete. The file can
// be missing or outdated after a restore, because backups do not include it.
func (f *usedKeysFile) readOrWarn(ctx context.Context, inCluster []api.PolicyHolder) []usedKey {
	used, err := f.readKeys(ctx)
	size := 0
	for _, h := range inCluster {
		size += 128 + len(h.Name)
	}
	if size > nearlyFull {
		f.app.Log.Warn("this build has more keys than the cluster can list, so it offers the policy those in its local key list. If that file is full or was restored, make the build use each of its keys once",
			"file", f.path(), "keys", len(used))
	}
	if len(used) > 0 {
		return used
	}
	if n, unknown := f.app.policyKeys.Name(ctx, f.app.keyName(sealName)); err != nil || unknown != nil || n.Confirmed() != nil {
		f.app.Log.Warn("this build's key list may be incomplete. If a recovery has lost entries, make the build use each of its keys once, so that it offers them to the policy",
			"file", f.path(), "error", cmp.Or(err, fs.ErrNotExist))
	}
	return nil
}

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
	if err == nil {
		text, err = s.Seal(ctx, text, nil)
	}
	if err != nil {
		return err
	}
	if f.full = len(text) > maxUsedKeysFile; f.full {
		return errors.New("the file is full")
	}
	return durable.Replace(f.path(), text, 0o600)
}
