package clusterspec

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// settingsFile says which settings a configuration file had. Daemons of release 0.10.0 and earlier report only the SHA-256
// of their file, which may have been regenerated since. Each line has that SHA-256 and the hash of the file's settings.
const settingsFile = "settings-hashes.txt"

// maxSettingsLines bounds settingsFile. A line that is dropped can cause an unnecessary restart, but never hides a change.
const maxSettingsLines = 1000

// RunsWith reports whether a daemon runs with the settings of config, so that it need not restart for that file. The
// argument started is Status.Started. If nothing shows which settings the daemon has, RunsWith reports false.
func RunsWith(dir string, m Machine, started map[string]api.ID, config []byte) bool {
	startedFile := started[manageapi.ConfigFile]
	if startedFile == sha256.Sum256(config) {
		return true
	}
	wanted, err := hashSettings(config, m.Functions)
	if err != nil {
		return false
	}
	if started[manage.SettingsEntry] == wanted {
		return true
	}
	known, err := knownSettings(dir)
	return err == nil && slices.Contains(known, settingsLine(startedFile, wanted))
}

func hashSettings(config []byte, isFunctionHost bool) (api.ID, error) {
	if isFunctionHost {
		return fnd.HashConfig(config)
	}
	return kdsd.HashConfig(config)
}

func settingsLine(file, settings api.ID) string { return fmt.Sprintf("%s %s", file, settings) }

// withConfig adds the line of a configuration to lines, unless it is there already or the configuration is malformed.
func withConfig(lines []string, config []byte, isFunctionHost bool) []string {
	settings, err := hashSettings(config, isFunctionHost)
	line := settingsLine(sha256.Sum256(config), settings)
	if err != nil || slices.Contains(lines, line) {
		return lines
	}
	return append(lines, line)
}

// knownSettings returns the lines of settingsFile, followed by those of the node.yaml files in dir.
func knownSettings(dir string) (lines []string, err error) {
	recorded, err := manageapi.Folder(dir).Read(settingsFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for line := range strings.Lines(string(recorded)) {
		lines = append(lines, strings.TrimSpace(line))
	}

	nodes, _, err := ReadNodes(dir, nil)
	if err != nil {
		return nil, err
	}
	// A node that ran a recovery has started with this section appended to its configuration.
	recovery, _ := manageapi.Folder(dir).Read(RecoverySectionFile)
	for _, n := range nodes {
		lines = withConfig(lines, n.Config, false)
		lines = withConfig(lines, slices.Concat(n.Config, recovery), false)
	}
	return lines, nil
}

// recordSettings adds the node.yaml files in dir to settingsFile, and the configurations that machines are about to get.
func (s *Spec) recordSettings(dir string, nodes []Node) error {
	lines, err := knownSettings(dir)
	if err != nil {
		return err
	}
	for _, n := range nodes {
		lines = withConfig(lines, n.Config, false)
	}
	for _, m := range s.Machines() {
		if m.Functions {
			lines = withConfig(lines, s.FunctionsConfig(m), true)
		}
	}
	lines = lines[max(0, len(lines)-maxSettingsLines):]
	return Write(dir, settingsFile, []byte(strings.Join(lines, "\n")+"\n"))
}
