//go:build linux

package guest

import (
	"testing"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
)

func TestMachineIDIsThatOfVerifiedClaims(t *testing.T) {
	t.Parallel()
	machine := must(sim.NewWorld([32]byte{1}, nil).Machine("vm"))(t)
	guest := must(machine.Launch(sim.Image{Kind: enclave.TDX, Name: "shop"}))(t)
	if got := must(machineID(t.Context(), guest))(t); got != machine.PlatformID() {
		t.Errorf("machineID = %x, want %x", got, machine.PlatformID())
	}
}
