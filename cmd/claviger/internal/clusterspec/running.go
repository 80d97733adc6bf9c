package clusterspec

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// settingsFile maps the SHA-256 of each configuration file to the hash of the settings in it, with one pair on each line.
// It is needed for daemons of release 0.10.0 and earlier. They report only the SHA-256 of the file that they started with,
// and that file may have been regenerated since.
const settingsFile = "settings-hashes.txt"

// maxSettingsLines bounds settingsFile. A line that is dropped can cause an unnecessary restart, but never hides a change.
const maxSettingsLines = 1000

// Values for the isFunctionHost arguments.
const (
	forKeyNode      = false
	forFunctionHost = true
)

// RunsWith reports whether a daemon runs with the settings in the given configuration, so that it need not restart for that
// file. started is manageapi.Status.Started, which has the hashes of what the daemon started with. If nothing shows which
// settings the daemon has, RunsWith reports false.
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

// appendConfigLine appends the settingsFile line for a configuration, unless that line is there already or the configuration
// is malformed.
func appendConfigLine(lines []string, config []byte, isFunctionHost bool) []string {
	settings, err := hashSettings(config, isFunctionHost)
	line := settingsLine(sha256.Sum256(config), settings)
	if err != nil || slices.Contains(lines, line) {
		return lines
	}
	return append(lines, line)
}

// knownSettings returns the lines of settingsFile, followed by a line for each node.yaml in dir, both with and without the
// last recovery section.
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
		lines = appendConfigLine(lines, n.Config, forKeyNode)
		lines = appendConfigLine(lines, slices.Concat(n.Config, recovery), forKeyNode)
	}
	return lines, nil
}

// recordSettings updates settingsFile. It adds lines for the node.yaml files that are in dir now, and for the configurations
// that the machines are about to get.
func (s *Spec) recordSettings(dir string, nodes []Node) error {
	lines, err := knownSettings(dir)
	if err != nil {
		return err
	}
	for _, n := range nodes {
		lines = appendConfigLine(lines, n.Config, forKeyNode)
	}
	for _, m := range s.Machines() {
		if m.Functions {
			lines = appendConfigLine(lines, s.FunctionsConfig(m), forFunctionHost)
		}
	}
	lines = lines[max(0, len(lines)-maxSettingsLines):] // keep the last maxSettingsLines lines
	return clusterfolder.Write(dir, settingsFile, []byte(strings.Join(lines, "\n")+"\n"))
}
