package apptest

import (
	"context"
	"fmt"
	"testing"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/sealing/pinned"
)

// Keys starts a simulated cluster with a policy that allows the named program, and returns what [claviger.Open] would
// return to that program. Both end with the test. Each call starts another cluster, whose keys differ. To test a move,
// a new build or a rotation, use [Machine.Keys].
func Keys(t testing.TB, name string) *claviger.Keys {
	t.Helper()
	site := New(t)
	build := app.Config{Name: name}
	build.Policy = site.Policy(build).Constraint()
	keys, err := site.Machine("here").Keys(build)
	if err != nil {
		t.Fatalf("opening the keys of %s: %v", name, err)
	}
	return keys
}

// Keys returns what [claviger.Open] would return to a build on this machine. The keys are closed when the test ends.
//
// Name and Version of the Config identify the build, as they do for [Site.Policy]. Its Policy, which is required, takes the place of
// the pin, together with Cluster and MinEpoch if they are set. Of the other fields, only Logger applies.
func (m *Machine) Keys(build app.Config) (*claviger.Keys, error) {
	m.site.t.Helper()
	if attest.TEE(m.Getenv("CLAVIGER_SIM_KIND")).OnAWS() {
		m.site.allowAWS()
	}
	build = m.withDefaults(build)
	pin, err := pinOf(build)
	if err != nil {
		return nil, err
	}
	getenv := func(name string) string {
		if name == "CLAVIGER_SIM_VERSION" {
			return build.Version
		}
		return m.Getenv(name)
	}

	ctx, cancel := context.WithTimeout(m.site.t.Context(), waitLimit)
	defer cancel()
	keys, err := pinned.Open(ctx, pinned.Config{Pin: pin, Name: build.Name, Getenv: getenv, Log: build.Logger})
	if err != nil {
		return nil, err
	}
	m.site.t.Cleanup(func() {
		if err := keys.Close(); err != nil {
			m.site.t.Errorf("closing the keys of %s: %v", build.Name, err)
		}
	})
	return (*claviger.Keys)(keys), nil
}

func pinOf(build app.Config) ([]byte, error) {
	if build.Policy == "" {
		return nil, fmt.Errorf("%w: set Config.Policy to the Constraint of a Site.Policy", claviger.ErrConfig)
	}
	file, err := clusterfile.Parse(build.Cluster)
	if err != nil {
		return nil, fmt.Errorf("%w: Config.Cluster: %w", claviger.ErrConfig, err)
	}
	file.Policy = build.Policy
	file.MinEpoch = max(file.MinEpoch, build.MinEpoch, 1)
	return file.Marshal()
}
