package fnd

import (
	"bytes"
	"encoding/base64"
	"errors"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

func newClusterFile(t *testing.T) *clusterfile.File {
	t.Helper()
	key := bytes.Repeat([]byte{3}, 32)
	m := api.Manifest{
		Version: api.ManifestVersion, Name: "test", Root: api.RootOfTrust{ID: [32]byte{1}, Simulated: true},
		NodePolicy: []string{"C:aa"}, Nonce: [32]byte{2}, Operators: api.Operators{Threshold: 1, Keys: [][]byte{key}},
	}
	manifest, marshalErr := m.Marshal()
	id, idErr := api.ClusterID(manifest, key)
	if err := errors.Join(marshalErr, idErr); err != nil {
		t.Fatal(err)
	}
	return &clusterfile.File{ClusterID: id, Manifest: manifest, IdentityKey: key, Endpoints: []string{"kds-a.example:7201"}}
}

func builtIn(t *testing.T, file clusterfile.File) (*clusterfile.File, error) {
	t.Helper()
	raw, err := file.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	return BuiltIn(base64.StdEncoding.EncodeToString(raw))()
}

// After a restore, the host removes the minimums from its cluster file, to direct a current build to nodes that survived.
func TestHostCannotLowerTheMinimums(t *testing.T) {
	t.Parallel()
	plain := *newClusterFile(t)
	if _, err := builtIn(t, plain); !errors.Is(err, daemon.ErrNoCluster) {
		t.Errorf("a pin without minimums: %v, want ErrNoCluster", err)
	}
	want := plain
	want.MinEpoch, want.MinNodePolicy, want.MinNodePolicyEpoch = 3, 7, 2
	pin, err := builtIn(t, want)
	if err != nil {
		t.Fatal(err)
	}

	plain.Endpoints = []string{"survivor.example:7201"}
	want.Endpoints = plain.Endpoints
	name := filepath.Join(t.TempDir(), "cluster.json")
	if err := plain.Create(name); err != nil {
		t.Fatal(err)
	}
	got, err := readClusterFile(name, pin)
	if err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(*got, want) {
		t.Errorf("got %+v, want the pin with the host's addresses: %+v", *got, want)
	}

	pin.ClusterID[0]++
	if _, err := readClusterFile(name, pin); !errors.Is(err, clusterfile.ErrPinned) {
		t.Errorf("a file of another cluster: %v, want ErrPinned", err)
	}
}
