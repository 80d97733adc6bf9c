package kds

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// A node serves nothing if its secrets or its root of trust do not match the cluster. The root must match the manifest in both
// its key and its Simulated flag.
func TestMismatchedConfigServesNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	otherRoot := must[*simpki.PKI](t)(simpki.New(simpki.Config{Seed: [32]byte{2}, Now: start.AddDate(0, -6, 0)})).Root()
	hardware := w.pki.Root()
	hardware.Simulated = false
	for name, c := range map[string]struct {
		change func(*Config)
		code   api.Code
	}{
		"other secrets":          {func(c *Config) { c.Secrets = must[*Secrets](t)(GenerateSecrets()) }, api.CodeInternal},
		"zero secrets":           {func(c *Config) { c.Secrets = new(Secrets) }, api.CodeInternal},
		"no genesis":             {func(c *Config) { c.Judge = w.newJudge(state.New(), w.pki.Root()) }, api.CodeNoQuorum},
		"Intel's root":           {func(c *Config) { c.Judge = w.newJudge(w.machine, attest.IntelRoot()) }, api.CodeInternal},
		"another simulator's":    {func(c *Config) { c.Judge = w.newJudge(w.machine, otherRoot) }, api.CodeInternal},
		"the key, as hardware's": {func(c *Config) { c.Judge = w.newJudge(w.machine, hardware) }, api.CodeInternal},
	} {
		config := w.newConfig()
		c.change(&config)
		w.service = must[*Service](t)(New(config))
		w.wantKeyRefused(name, ev, newKeyRequest(), c.code)
		if _, err := w.service.Cluster(t.Context()); err == nil {
			t.Errorf("%s: the node describes the cluster", name)
		}
	}
}

// A node refuses a manifest whose constraints are not canonical, because verifiers could interpret them differently.
func TestManifestWithAnotherSpelling(t *testing.T) {
	t.Parallel()
	for name, text := range map[string]string{"no constraint": "nonsense", "another spelling": nodePolicy + " "} {
		w := newWorld(t, func(m *api.Manifest) { m.NodePolicy = []string{text} })
		if _, err := w.service.Cluster(t.Context()); !errors.Is(err, &api.Problem{Code: api.CodeInternal}) {
			t.Errorf("%s: got %v, want CodeInternal", name, err)
		}
	}
}

// The node checks its configuration again when a snapshot replaces the state with that of another cluster.
func TestSnapshotOfAnotherCluster(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	w.mustRelease(ev, newKeyRequest())
	other := &world{t: t, pki: w.pki, secrets: w.secrets, machine: state.New(), level: state.KnownLevel()}
	other.store = &store{machine: other.machine}
	other.bootstrapCluster(func(m *api.Manifest) { m.Root.Simulated = false })
	var snapshot bytes.Buffer
	if _, err := must[io.WriterTo](t)(other.machine.Snapshot()).WriteTo(&snapshot); err != nil {
		t.Fatal(err)
	}
	if err := w.machine.Restore(&snapshot); err != nil {
		t.Fatal(err)
	}
	w.wantKeyRefused("a cluster of another root of trust", ev, newKeyRequest(), api.CodeInternal)
}
