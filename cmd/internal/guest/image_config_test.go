//go:build linux

package guest

import (
	"bytes"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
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

func TestRealClusterFileNeedsMinimums(t *testing.T) {
	t.Parallel()
	key := bytes.Repeat([]byte{3}, 32)
	m := api.Manifest{
		Version: api.ManifestVersion, Name: "test", Root: api.RootOfTrust{ID: [32]byte{1}},
		NodePolicy: []string{"C:aa"}, Nonce: [32]byte{2}, Operators: api.Operators{Threshold: 1, Keys: [][]byte{key}},
	}
	manifest, marshalErr := m.Marshal()
	id, idErr := api.ClusterID(manifest, key)
	if err := errors.Join(marshalErr, idErr); err != nil {
		t.Fatal(err)
	}
	for minimums, refused := range map[[2]uint64]bool{{0, 0}: true, {1, 0}: true, {0, 1}: true, {1, 1}: false} {
		dir := t.TempDir()
		file := clusterfile.File{ClusterID: id, Manifest: manifest, IdentityKey: key, Endpoints: []string{"127.0.0.1:1"}}
		file.Require(minimums[0], api.NodePolicy{Version: minimums[1]})
		if err := file.Create(filepath.Join(dir, "cluster.json")); err != nil {
			t.Fatal(err)
		}
		_, err := (&Hardware{config: filepath.Join(dir, "guest.yaml")}).readClusterFile(&Config{})
		if (err != nil) != refused {
			t.Errorf("epoch and node policy %v: %v; want a refusal: %t", minimums, err, refused)
		}
	}
}
