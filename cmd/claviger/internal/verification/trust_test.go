package verification

import (
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/paste"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/kds/api"
)

// Each error of package pcs has its own reason code, so that scripts can tell them apart. Only paste.ErrForm, for a damaged input
// file, shares a code with another error.
func TestReasonsAreDistinct(t *testing.T) {
	t.Parallel()
	seen := map[string]bool{}
	for _, r := range reasons {
		got, ok := Reasoned(&pcs.Error{Err: r.err}).(*CollateralError)
		if !ok || got.Reason() != r.name || (seen[r.name] && r.err != paste.ErrForm) {
			t.Errorf("Reasoned(%v) = %v, want the unique reason %q", r.err, got, r.name)
		}
		seen[r.name] = true
	}
	if len(seen) < 20 || Reasoned(io.EOF) != io.EOF {
		t.Errorf("got %d reasons; want at least 20, and unrelated errors left unchanged", len(seen))
	}
}

// A malicious host could send a claviger-dev folder together with its request for recovery shares. With that simulated root of trust
// it could forge any quote, so a ceremony trusts a simulator only if --sim names it.
func TestCeremoniesTrustOnlyAnExplicitSimulator(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir(simworld.DevDirectory, 0o700); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(simworld.DevDirectory, simworld.WorldFile)
	world, err := sim.CreateWorld(file)
	if err != nil {
		t.Fatal(err)
	}
	m := &api.Manifest{Root: api.RootOfTrust{ID: world.Root().ID(), Simulated: true}}
	for flag, simulated := range map[string]bool{"": false, file: true} {
		trust, err := (&TrustFlags{sim: flag}).OpenFor(&cli.Streams{Err: io.Discard}, m)
		if err != nil {
			t.Fatal(err)
		}
		if trust.Verifier.Root().Simulated != simulated {
			t.Errorf("--sim %q: simulated root = %t, want %t", flag, !simulated, simulated)
		}
	}
}
