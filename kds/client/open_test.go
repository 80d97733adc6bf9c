package client

import (
	"errors"
	"path/filepath"
	"slices"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

// A cluster file supplies the endpoints, but the program decides what to trust: a simulated cluster needs its root in the
// config, and a pinned ID must match the file.
func TestOpen(t *testing.T) {
	t.Parallel()
	file := func(root attest.Root) (string, api.ID) {
		t.Helper()
		c := newCluster(t, 1, root, nodeImage.Constraint())
		name := filepath.Join(t.TempDir(), "cluster.json")
		if err := (&clusterfile.File{ClusterID: c.id, Manifest: c.manifest, IdentityKey: c.identity.Public(), Endpoints: []string{"a:1"}}).Create(name); err != nil {
			t.Fatal(err)
		}
		return name, c.id
	}
	simulated, id := file(world().Root())
	genuine, _ := file(attest.IntelRoot())
	for name, c := range map[string]struct {
		file      string
		cfg       Config
		endpoints []string // nil: refused
	}{
		"a genuine cluster":             {genuine, Config{}, []string{"a:1"}},
		"its root named":                {genuine, Config{Root: attest.IntelRoot()}, []string{"a:1"}},
		"a simulated one":               {simulated, Config{Root: world().Root()}, []string{"a:1"}},
		"a simulated one, without root": {simulated, Config{}, nil},
		"by its id":                     {simulated, Config{Root: world().Root(), ClusterID: id}, []string{"a:1"}},
		"by another id":                 {simulated, Config{Root: world().Root(), ClusterID: api.ID{9}}, nil},
		"another way there":             {genuine, Config{Endpoints: []string{"b:1", "c:1"}}, []string{"b:1", "c:1"}},
		"no file":                       {genuine + "x", Config{}, nil},
	} {
		client, err := Open(c.file, c.cfg)
		if (err == nil) != (c.endpoints != nil) {
			t.Errorf("%s: got %v, want success: %t", name, err, c.endpoints != nil)
		}
		if err != nil && !errors.Is(err, ErrConfig) {
			t.Errorf("%s: got %v, want ErrConfig", name, err)
		}
		if err != nil {
			continue
		}
		if !slices.Equal(client.cfg.Endpoints, c.endpoints) {
			t.Errorf("%s: endpoints = %q, want %q", name, client.cfg.Endpoints, c.endpoints)
		}
		client.Close()
	}
}
