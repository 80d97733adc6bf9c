package app_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

func TestRealClusterFileNeedsMinimums(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	site := apptest.New(t)
	file, err := clusterfile.Parse(site.ClusterFile())
	check(err)
	manifest, err := file.ManifestOf()
	check(err)
	manifest.Root.Simulated = false
	file.Manifest, err = manifest.Marshal()
	check(err)
	file.ClusterID, err = api.ClusterID(file.Manifest, file.IdentityKey)
	check(err)
	file.Require(0, api.NodePolicy{})
	raw, err := file.Marshal()
	check(err)

	err = site.Machine("m").Refused(app.Config{Name: "shop", Cluster: raw, MinEpoch: 1})
	if !errors.Is(err, app.ErrConfig) || !strings.Contains(err.Error(), "cluster status --pin") {
		t.Errorf("a real cluster's file without min_node_policy: %v, want ErrConfig with the command that adds it", err)
	}
}

func TestAppWithoutPolicyStartsOnlyForExistingData(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	a := site.Machine("m").Start(app.Config{Name: "shop"}).App
	if err := app.FindDataOwnerOnHardware(t.Context(), a); !errors.Is(err, app.ErrConfig) {
		t.Errorf("a build without data: %v, want ErrConfig", err)
	}
	if _, err := a.Map(t.Context(), "orders"); err != nil {
		t.Fatal(err)
	}
	if err := app.FindDataOwnerOnHardware(t.Context(), a); err != nil {
		t.Errorf("a build with a map: %v, want it to start", err)
	}

	asked := site.Machine("other").Start(app.Config{Name: "other", NoPolicyUnsafe: true}).App
	if err := app.FindDataOwnerOnHardware(t.Context(), asked); err != nil {
		t.Errorf("with NoPolicyUnsafe: %v, want it to start", err)
	}
}
