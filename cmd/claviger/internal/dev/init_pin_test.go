package dev

import (
	"crypto/ed25519"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

func writeClusterFile(t *testing.T, simulated bool) (path string) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	key, _, err := ed25519.GenerateKey(nil)
	check(err)
	manifest := api.Manifest{
		Version:    api.ManifestVersion,
		Name:       "test",
		Root:       api.RootOfTrust{ID: [32]byte{1}, Simulated: simulated},
		NodePolicy: []string{"C:00"},
		Operators:  api.Operators{Threshold: 1, Keys: [][]byte{key}},
		Nonce:      [32]byte{1},
	}
	file := clusterfile.File{IdentityKey: key, Endpoints: []string{"node.example:1"}}
	file.Manifest, err = manifest.Marshal()
	check(err)
	file.ClusterID, err = api.ClusterID(file.Manifest, key)
	check(err)
	path = filepath.Join(t.TempDir(), "claviger.json")
	check(file.Create(path))
	return path
}

func TestPinOfARealClusterIsNotReplaced(t *testing.T) {
	t.Parallel()
	path := writeClusterFile(t, false)
	if err := checkReplaceable(path); err == nil {
		t.Error("the pin of a real cluster may be replaced")
	}
	if err := os.Truncate(path, 0); err != nil {
		t.Fatal(err)
	}
	if err := checkReplaceable(path); err != nil {
		t.Errorf("an empty file: %v, want it replaced", err)
	}
	if err := checkReplaceable(writeClusterFile(t, true)); err != nil {
		t.Errorf("the pin of a simulated cluster: %v, want it replaced", err)
	}
}
