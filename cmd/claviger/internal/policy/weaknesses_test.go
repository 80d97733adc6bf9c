package policy

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
)

var launch = strings.Repeat("a1", 48)

// refusedIfNew checks that a new alternative is refused, and that one in force stays with a warning.
func refusedIfNew(t *testing.T, x govern.SNP, want string) {
	t.Helper()
	allow := []govern.Alternative{{SNP: &x}}
	if err := checkNewBuilds(nil, allow); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("new: %v, want %q", err, want)
	}
	if err := checkNewBuilds([]govern.Alternative{{SNP: new(x)}}, allow); err != nil {
		t.Errorf("in force: %v", err)
	}
	if says := warnings(&govern.Document{Allow: allow}); len(says) != 1 {
		t.Errorf("warnings: %q", says)
	}
}

func TestLeastFirmwareHoldsForEveryMachine(t *testing.T) {
	t.Parallel()
	x := govern.SNP{Measurement: launch, KernelHashes: true, Processors: []string{"genoa", "turin"}, MinTCB: []string{"turin-microcode71"}}
	refusedIfNew(t, x, "min_tcb for each")
	x.Processors = []string{"turin"}
	if err := checkNewBuilds(nil, []govern.Alternative{{SNP: &x}}); err != nil {
		t.Error(err)
	}
}

func TestAMeasurementBesideAKeyIsNoWider(t *testing.T) {
	t.Parallel()
	refusedIfNew(t, govern.SNP{Measurement: launch, IDKey: strings.Repeat("b2", 48), KernelHashes: true, Processors: []string{"genoa"}}, "either")
}

func TestMilanIsSpelledOut(t *testing.T) {
	t.Parallel()
	refusedIfNew(t, govern.SNP{Measurement: launch, KernelHashes: true}, "processors: [genoa, turin]")
	for tokens, want := range map[string][]string{"": {"genoa", "turin"}, " AMDCPU:milan": {"milan"}} {
		var said bytes.Buffer
		a, err := buildOf(&cli.Streams{Err: &said}, "BUILD", "SNP:"+launch+" KERNEL_HASHES"+tokens)
		if err != nil || !slices.Equal(a.SNP.Processors, want) || strings.Contains(said.String(), "NOT Milan") != (tokens == "") {
			t.Errorf("%q: %+v, %v, %s", tokens, a.SNP, err, &said)
		}
	}
}
