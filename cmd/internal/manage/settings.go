package manage

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/cmd/internal/timeservers"
	"github.com/claviger/claviger/internal/paste"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/api"
)

// Settings are the small files beside a daemon's configuration that an admin may replace. Replacing them through the management
// API is called staging, because it restarts nothing.
type Settings struct {
	Folder manageapi.Folder
	Config string   // name of the configuration in Folder
	Extra  []string // further file names that this kind of daemon accepts
	Log    *slog.Logger
	// CheckConfig checks a configuration that has come over the network.
	CheckConfig func(raw []byte) (Needs, error)
	// HashConfig returns the hash of the settings in a configuration; see SettingsEntry. It may be nil.
	HashConfig func(raw []byte) (api.ID, error)
	// HasData reports whether the machine has data of a cluster, and so must not be assigned to another one.
	HasData func() bool

	sync.Mutex // held while files change
	reloading  sync.Mutex
	keys       atomic.Pointer[keyring]
	started    atomic.Pointer[map[string]api.ID] // hashes of the files at the last NoteStart

	keyReadError string // the last one that was logged; guarded by reloading
}

// Needs describes what a configuration depends on.
type Needs struct {
	Files  []string   // files that must exist in the folder; empty names are ignored
	Update pcs.Update // the setting collateral.update, which applies to imported collateral
}

// fileNames lists the files that can be staged, in the order in which they are written. The two files with keys come
// first. The configuration is last, so that the files that it names exist when a start reads it.
func (s *Settings) fileNames() []string {
	return slices.Concat(
		[]string{manageapi.AccessFile, manageapi.SetupKeyFile, timeservers.File, manageapi.PCCSCAFile},
		s.Extra,
		[]string{manageapi.ClusterFile, manageapi.ConfigFile},
	)
}

func (s *Settings) diskName(name string) string {
	if name == manageapi.ConfigFile {
		return s.Config
	}
	return name
}

// readFiles returns the files that can be read. The others count as missing, and may be replaced.
func (s *Settings) readFiles() map[string][]byte {
	files := map[string][]byte{}
	for _, name := range s.fileNames() {
		if raw, err := s.Folder.Read(s.diskName(name)); err == nil {
			files[name] = raw
		}
	}
	return files
}

func (s *Settings) hashFiles() map[string]api.ID {
	hashes := map[string]api.ID{}
	files := s.readFiles()
	for name, raw := range files {
		hashes[name] = sha256.Sum256(raw)
	}
	if s.HashConfig == nil {
		return hashes
	}
	if section, err := ParseCollateralSection(files[manageapi.ConfigFile]); err == nil {
		hashes[CollateralSourceEntry] = HashCollateralSource(section, files[manageapi.PCCSCAFile])
	}
	if settings, err := s.HashConfig(files[manageapi.ConfigFile]); err == nil { // a missing or malformed file has no settings
		hashes[SettingsEntry] = settings
	}
	return hashes
}

// NoteStart records the files with which the daemon starts, and returns the hash of the configuration.
// The caller holds the lock until it has loaded the configuration.
func (s *Settings) NoteStart() api.ID {
	hashes := s.hashFiles()
	s.started.Store(&hashes)
	return hashes[manageapi.ConfigFile]
}

// ChangedSinceStart reports whether a file has changed since NoteStart.
func (s *Settings) ChangedSinceStart() bool { return !maps.Equal(*s.started.Load(), s.hashFiles()) }

// stageFiles checks all files, and then writes each one atomically. It can be repeated after an interruption.
func (s *Settings) stageFiles(caller string, stage *manageapi.Stage, place *platform.Place) error {
	s.Lock()
	defer s.Unlock()
	defer s.ReloadKeys()
	// 1. Check the role again, because the key may have been removed while the request body was being received.
	if s.RoleOf(caller) != manageapi.Admin {
		return errors.New("your key is no longer an admin key of this machine")
	}
	// 2. Names and sizes are restricted, so that no admin can fill the disk or replace data.
	after := s.readFiles() // becomes the folder's contents after staging
	for name, raw := range stage.Files {
		if !slices.Contains(s.fileNames(), name) || len(raw) > manageapi.MaxStagedFile {
			return fmt.Errorf("%.100q cannot be staged: this machine accepts %q, of at most %d bytes each", name, s.fileNames(), manageapi.MaxStagedFile)
		}
		after[name] = raw
	}
	// 3. Validate the contents, so that a mistake is reported now and not at the next start.
	for name := range stage.Files {
		if err := s.checkFile(name, after); err != nil {
			return fmt.Errorf("%s: %w", s.diskName(name), err)
		}
	}
	// 4. Prevent a lockout. The caller's key is known to work, so it must remain an admin key after each single write.
	// Of the two files with keys, the one that will contain the caller's key is therefore written first.
	keys := parseKeyring(after[manageapi.SetupKeyFile], after[manageapi.AccessFile])
	order := s.fileNames()
	if keys.roleOf(caller) != manageapi.Admin {
		return errors.New("this change would remove your own admin key. Add the new key first, and then use it to remove this one")
	}
	if keys.setup == caller {
		slices.Reverse(order[:2]) // write the setup key before the access file
	}

	// 5. Write the collateral, and then the files.
	if len(stage.Collateral) > 0 {
		for _, update := range s.possibleUpdates(after[manageapi.ConfigFile]) {
			if err := importCollateral(s.Folder, stage.Collateral, update, place); err != nil {
				return fmt.Errorf("collateral: %w", err)
			}
		}
	}
	for _, name := range order {
		if raw, staged := stage.Files[name]; staged {
			if err := s.Folder.Write(s.diskName(name), bytes.NewReader(raw)); err != nil {
				return err
			}
		}
	}
	return nil
}

// possibleUpdates returns the values of collateral.update with which the daemon may look for a stored bundle. A new machine receives
// its bundles before its configuration, so it stores them for every value.
func (s *Settings) possibleUpdates(config []byte) []pcs.Update {
	needs, err := s.CheckConfig(config)
	if err != nil {
		return []pcs.Update{"", pcs.Early, pcs.Standard}
	}
	return []pcs.Update{needs.Update}
}

// checkFile validates one staged file. files contains the folder's contents as they will be after staging.
func (s *Settings) checkFile(name string, files map[string][]byte) (err error) {
	switch raw := files[name]; name {
	case manageapi.AccessFile:
		_, err = manageapi.ParseAccess(raw)
	case manageapi.SetupKeyFile, manageapi.JoinKeyFile:
		if parseKeyring(raw, nil).setup == "" { // a join key has the same format as a setup key
			err = errors.New("it is not a key of 64 hex digits")
		}
	case timeservers.File:
		_, err = timeservers.Parse(raw)
	case manageapi.PCCSCAFile, manageapi.StoreCAFile:
		_, err = paste.Authorities(raw)
	case manageapi.PublicCertFile, manageapi.PublicKeyFile:
		chain, chainErr := textfile.Text(files[manageapi.PublicCertFile])
		key, keyErr := textfile.Text(files[manageapi.PublicKeyFile])
		_, pairErr := tls.X509KeyPair(chain, key)
		err = cmp.Or(chainErr, keyErr, pairErr)
	case manageapi.ClusterFile:
		err = s.CheckCluster(raw)
	case manageapi.ConfigFile:
		var needs Needs
		needs, err = s.CheckConfig(raw)
		for _, needed := range needs.Files {
			if needed != "" && len(files[needed]) == 0 {
				return fmt.Errorf("it names %s, which this machine does not have. Send both files together", needed)
			}
		}
	}
	return err
}

// CheckCluster validates a cluster file. If the machine has data, it refuses the file of another cluster. If the present
// file is missing or malformed, it accepts any cluster.
func (s *Settings) CheckCluster(raw []byte) error {
	offered, err := clusterfile.Parse(raw)
	if err != nil {
		return err
	}
	rawPresent, _ := s.Folder.Read(manageapi.ClusterFile)
	present, err := clusterfile.Parse(rawPresent)
	if err == nil && present.ClusterID != offered.ClusterID && s.HasData() {
		return fmt.Errorf(
			"this machine has the data of cluster %s, so it accepts no other cluster file. Keep its disk, and check the address and your cluster folder",
			present.ClusterID)
	}
	return nil
}
