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

// The host may supply the cluster file, so its minimum must never replace that of the program.
func TestMinimumNodePolicies(t *testing.T) {
	t.Parallel()
	policyOf := func(version, epoch uint64) api.NodePolicy { return api.NodePolicy{Version: version, Epoch: epoch} }
	var none api.NodePolicy
	cluster := newCluster(t, 1, world().Root(), nodeImage.Constraint())
	for name, c := range map[string]struct {
		inConfig, inFile, shown api.NodePolicy
		accepted                bool
	}{
		"the required version":                       {none, policyOf(3, 1), policyOf(3, 1), true},
		"an earlier version":                         {none, policyOf(3, 1), policyOf(2, 1), false},
		"the manifest's version":                     {none, policyOf(3, 1), policyOf(1, 0), false},
		"a lower version, signed after a restore":    {none, policyOf(5, 1), policyOf(3, 2), true},
		"a higher version of the abandoned epoch":    {none, policyOf(3, 2), policyOf(5, 1), false},
		"a minimum without an epoch":                 {policyOf(5, 0), none, policyOf(3, 2), false},
		"a file that adds an epoch to the program's": {policyOf(3, 0), policyOf(3, 1), policyOf(2, 2), false},
		"a file with a lower minimum":                {policyOf(3, 1), policyOf(1, 0), policyOf(2, 1), false},
	} {
		file := clusterfile.File{ClusterID: cluster.id, Manifest: cluster.manifest, IdentityKey: cluster.identity.Public(), Endpoints: []string{"a:1"}}
		file.Require(2, c.inFile)
		path := filepath.Join(t.TempDir(), "cluster.json")
		if err := file.Create(path); err != nil {
			t.Fatal(err)
		}
		client, err := Open(path, Config{Root: world().Root(), MinNodePolicy: c.inConfig.Version, MinNodePolicyEpoch: c.inConfig.Epoch})
		if err != nil {
			t.Fatal(err)
		}
		err = client.checkMinimums(c.shown)
		if (err == nil) != c.accepted || (err != nil && !errors.Is(err, ErrNodePolicy)) {
			t.Errorf("%s: got %v, want accepted: %t", name, err, c.accepted)
		}
		if got := client.Epoch(); got != 2 {
			t.Errorf("%s: the lowest epoch is %d, want the file's 2", name, got)
		}
		client.Close()
	}
}
