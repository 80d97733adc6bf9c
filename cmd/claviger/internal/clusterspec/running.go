package clusterspec

import (
	"crypto/sha256"

	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// RunsWith reports whether a daemon runs with the settings in the given configuration, so that it need not restart for that
// file. started is manageapi.Status.Started, which has the hashes of what the daemon started with.
func RunsWith(m Machine, started map[string]api.ID, config []byte) bool {
	if started[manageapi.ConfigFile] == sha256.Sum256(config) {
		return true
	}
	hashConfig := kdsd.HashConfig
	if m.Functions {
		hashConfig = fnd.HashConfig
	}
	wanted, err := hashConfig(config)
	return err == nil && started[manage.SettingsEntry] == wanted
}
