//go:build linux

package guest

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/policy"
)

// The unedited guest image must not bind keys to its own measurements. Its policy is a placeholder, which is refused until an ID is
// filled in.
func TestImageNeedsAPolicy(t *testing.T) {
	t.Parallel()
	c, _, err := config.Load[Config]("../../../deploy/image/guest" + configFile)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := policy.ReadConstraint(c.Policy); c.Policy == "" || err == nil {
		t.Errorf("policy %q: %v; want an invalid placeholder", c.Policy, err)
	}
}

// A cluster file outside the measured folder would let the host choose the minimums, even if the binary pins the cluster.
func TestClusterFileMustBeMeasured(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	source := Hardware{Pinned: strings.Repeat("ab", 32), config: filepath.Join(dir, "guest.yaml")}
	for name, refused := range map[string]bool{
		"": false, "pins/cluster.json": false, filepath.Join(dir, "cluster.json"): false,
		"../host/cluster.json": true, "/mnt/host/cluster.json": true, dir + "/../cluster.json": true,
	} {
		_, err := source.readClusterFile(&Config{Cluster: name}) // fails in any case: there is no such file
		if strings.Contains(err.Error(), "the host may have written it") != refused {
			t.Errorf("cluster: %q: %v; want a refusal of its place: %t", name, err, refused)
		}
	}
	if _, err := config.Parse[Config]([]byte("cluster_id: " + source.Pinned)); err == nil {
		t.Error("cluster_id is accepted")
	}
}

func TestMissingClusterFileMentionsTheSimulatorOnlyWithoutAConfiguration(t *testing.T) {
	t.Parallel()
	missing := &Config{Cluster: "missing.json"}
	for name, want := range map[string]bool{configFile: true, filepath.Join(t.TempDir(), "guest.yaml"): false} {
		_, err := (&Hardware{config: name}).readClusterFile(missing)
		if err == nil || strings.Contains(err.Error(), "--machine") != want {
			t.Errorf("readClusterFile with %s: %v; want an error that mentions --machine: %t", name, err, want)
		}
	}
}
