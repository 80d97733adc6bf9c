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

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/keyedlock"
	"github.com/claviger/claviger/kds/api"
)

// usedKeysFile is the local list of the keys that a build without a policy has used. When the build later hands its data over to a
// policy, it offers that policy each listed key.
//
// The cluster keeps a list of the same keys. But the cluster's list is limited to a few hundred keys, and a recovery of the cluster
// can lose it. The local list is sealed to the build, so the host cannot add a key to it.
type usedKeysFile struct {
	app  *App
	mu   keyedlock.Set[struct{}] // guards the file and full, and is held while the cluster is asked
	full bool                    // the file has reached maxUsedKeysFile
}

// usedKey is an entry of the local list.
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
	// nearlyFullBytes is the size of the cluster's list above which the cluster may have refused to add a key. The cluster allows
	// each build 64 KiB.
	nearlyFullBytes = 56 << 10
	// entryOverheadBytes is what each entry of the cluster's list counts towards that size, in addition to its name.
	entryOverheadBytes = 128
)

// readOrWarn returns the local list, for a handover to a policy. It logs a warning if a used key may be missing from both the
// local list and the cluster's list. The local list can be missing or outdated after a restore, because backups do not include it.
func (f *usedKeysFile) readOrWarn(ctx context.Context, clusterList []api.PolicyHolder) []usedKey {
	localList, readErr := f.readKeys(ctx)

	// If the cluster's list is full, some keys may be only in the local list.
	clusterListBytes := 0
	for _, entry := range clusterList {
		clusterListBytes += entryOverheadBytes + len(entry.Name)
	}
	if clusterListBytes > nearlyFullBytes {
		f.app.Log.Warn(
			"this build has more keys than the cluster can list, so only the keys in its local key list are offered to the policy. If that file is full or was restored, make the build use each of its keys once",
			"file", f.path(), "keys", len(localList))
	}
	if len(localList) > 0 {
		return localList
	}

	// The local list is empty or unreadable, so only the cluster's list is left, and a recovery may have lost some of it. The
	// cluster reports such a loss in its reply about a key name, so look one up.
	keyInfo, lookupErr := f.app.policyKeys.Name(ctx, f.app.keyName(sealName))
	mayHaveLostKeys := lookupErr != nil || keyInfo.Confirmed() != nil // Confirmed returns an error after a possible loss
	if readErr != nil || mayHaveLostKeys {
		f.app.Log.Warn(
			"this build's key list may be incomplete. If a recovery has lost entries, make the build use each of its keys once, so that it offers them to the policy",
			"file", f.path(), "error", cmp.Or(readErr, fs.ErrNotExist))
	}
	return nil
}

// addKey adds a key to the file, unless it is already there.
func (f *usedKeysFile) addKey(ctx context.Context, key usedKey) error {
	unlock, err := f.mu.Lock(ctx, struct{}{})
	if err != nil {
		return err
	}
	defer unlock()
	if f.full { // the first failure was logged by the caller, and readOrWarn warns again at the handover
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
