package manage

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/claviger/claviger/attest/paste"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/cmd/internal/timeservers"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/api"
)

// Settings are the small files beside a daemon's configuration that an admin may replace.
type Settings struct {
	Folder manageapi.Folder
	Config string   // name of the configuration in Folder
	Extra  []string // names that only this kind of daemon accepts
	Log    *slog.Logger
	// CheckConfig checks a configuration that has come over the network.
	CheckConfig func(raw []byte) (Needs, error)
	// HasData reports whether the machine must stay with its cluster.
	HasData func() bool

	sync.Mutex // held while files change
	reloading  sync.Mutex
	keys       atomic.Pointer[keyring]
	started    atomic.Pointer[map[string]api.ID]

	keyReadError string // the last one that was logged; guarded by reloading
}

// Needs is what a configuration expects beside it.
type Needs struct {
	Files  []string   // empty names are ignored
	Update pcs.Update // of the collateral
}

// names lists the files in the order of writing. The configuration is last, so that a start finds the files that it names.
func (s *Settings) names() []string {
	return slices.Concat([]string{manageapi.AccessFile, manageapi.SetupKeyFile, timeservers.File, manageapi.PCCSCAFile}, s.Extra, []string{manageapi.ClusterFile, manageapi.ConfigFile})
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
	for _, name := range s.names() {
		if raw, err := s.Folder.Read(s.diskName(name)); err == nil {
			files[name] = raw
		}
	}
	return files
}

func (s *Settings) hashFiles() map[string]api.ID {
	hashes := map[string]api.ID{}
	for name, raw := range s.readFiles() {
		hashes[name] = sha256.Sum256(raw)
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

// stage checks all files, and then writes each one atomically. It can be repeated after an interruption.
func (s *Settings) stage(caller string, stage *manageapi.Stage, place *platform.Place) error {
	s.Lock()
	defer s.Unlock()
	defer s.ReloadKeys()
	// 1. The key may have been removed while its request body was on the way.
	if s.RoleOf(caller) != manageapi.Admin {
		return errors.New("your key is no longer an admin key of this machine")
	}
	// 2. Names and sizes are fixed, so that no key can fill the disk or replace data.
	after := s.readFiles()
	for name, raw := range stage.Files {
		if !slices.Contains(s.names(), name) || len(raw) > manageapi.MaxStagedFile {
			return fmt.Errorf("%.100q cannot be staged: this machine accepts %q, of at most %d bytes each", name, s.names(), manageapi.MaxStagedFile)
		}
		after[name] = raw
	}
	// 3. A mistake shows now, and not at the next start.
	for name := range stage.Files {
		if err := s.checkFile(name, after); err != nil {
			return fmt.Errorf("%s: %w", s.diskName(name), err)
		}
	}
	// 4. The caller has proved that its key works. That key stays an admin after each single write.
	keys, order := parseKeyring(after[manageapi.SetupKeyFile], after[manageapi.AccessFile]), s.names()
	if keys.roleOf(caller) != manageapi.Admin {
		return errors.New("this change would remove your own admin key. Add the new key first, and then use it to remove this one")
	}
	if keys.setup == caller {
		slices.Reverse(order[:2])
	}
	if len(stage.Collateral) > 0 {
		needs, _ := s.CheckConfig(after[manageapi.ConfigFile]) // a new machine has no configuration yet
		if err := importCollateral(s.Folder, stage.Collateral, needs.Update, place); err != nil {
			return fmt.Errorf("collateral: %w", err)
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

// checkFile checks one of the files that the folder is about to have.
func (s *Settings) checkFile(name string, files map[string][]byte) (err error) {
	switch raw := files[name]; name {
	case manageapi.AccessFile:
		_, err = manageapi.ParseAccess(raw)
	case manageapi.SetupKeyFile, manageapi.JoinKeyFile:
		if parseKeyring(raw, nil).setup == "" {
			err = errors.New("it is not a key of 64 hex digits")
		}
	case timeservers.File:
		_, err = timeservers.Parse(raw)
	case manageapi.PCCSCAFile, manageapi.StoreCAFile:
		_, err = paste.Authorities(raw)
	case manageapi.PublicCertFile, manageapi.PublicKeyFile:
		chain, _ := textfile.Text(files[manageapi.PublicCertFile]) // what is not text fails below
		key, _ := textfile.Text(files[manageapi.PublicKeyFile])
		_, err = tls.X509KeyPair(chain, key)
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

// CheckCluster refuses the file of another cluster on a machine with data. A lost or broken file may be replaced.
func (s *Settings) CheckCluster(raw []byte) error {
	theirs, err := clusterfile.Parse(raw)
	if err != nil {
		return err
	}
	raw, _ = s.Folder.Read(manageapi.ClusterFile)
	if ours, err := clusterfile.Parse(raw); err == nil && ours.ClusterID != theirs.ClusterID && s.HasData() {
		return fmt.Errorf("this machine has the data of cluster %s, so it accepts no other cluster file. Keep its disk, and check the address and your cluster folder", ours.ClusterID)
	}
	return nil
}
