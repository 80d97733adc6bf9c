package simworld

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
)

// QuoteTime delays the simulated machine's quotes. A negative value, or one above maxQuoteTime, is refused.
func TestQuoteTime(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if _, err := sim.CreateWorld(filepath.Join(dir, "world.json")); err != nil {
		t.Fatal(err)
	}
	for d, ok := range map[time.Duration]bool{0: true, 20 * time.Millisecond: true, maxQuoteTime: true, maxQuoteTime + 1: false, -1: false} {
		c := Config{World: "world.json", Machine: "m", QuoteTime: d}
		place, err := c.Start(dir, NodeImage)
		if ok && err != nil {
			t.Errorf("Start with a quote time of %v: %v, want no error", d, err)
		}
		if !ok && !errors.Is(err, ErrConfig) {
			t.Errorf("Start with a quote time of %v: %v, want ErrConfig", d, err)
		}
		if !ok || d > time.Second {
			continue
		}
		start := time.Now()
		if _, err := place.TEE.Quote(t.Context(), [64]byte{}); err != nil || time.Since(start) < d {
			t.Errorf("a quote of %v: %v after %v", d, err, time.Since(start))
		}
	}
}

// TestKind: daemons and apps run in the TEE that the setting names.
func TestKind(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	world := filepath.Join(dir, "world.json")
	if _, err := sim.CreateWorld(world); err != nil {
		t.Fatal(err)
	}
	for kind, want := range map[string]enclave.Kind{"": enclave.SGX, "tdx": enclave.TDX, "azure-snp": enclave.AzureSNP, "sim": "", "TDX": ""} {
		check := func(p *platform.Place, err error) {
			t.Helper()
			if (err != nil) != (want == "") {
				t.Errorf("kind %q: %v, want an error: %t", kind, err, want == "")
			}
			if err != nil {
				return
			}
			if got := p.TEE.(*sim.Enclave).Image().Kind; got != want {
				t.Errorf("kind %q started a TEE of kind %q, want %q", kind, got, want)
			}
		}
		check((&Config{World: world, Machine: "m", Kind: kind}).Start(dir, RuntimeImage))
		env := map[string]string{"CLAVIGER_SIM": world, "CLAVIGER_MACHINE": "m", "CLAVIGER_SIM_KIND": kind}
		check(FromEnvironment(func(name string) string { return env[name] }, sim.App("orders")))
	}
}
