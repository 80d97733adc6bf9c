package sim_test

import (
	"crypto/sha512"
	"errors"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/policy"
)

// A provider's update changes the measurement of every kind of VM at its next launch, in every process, and nothing of SGX.
func TestProviderUpdatesFirmware(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), "world.json")
	w, err := sim.CreateWorld(name)
	if err != nil {
		t.Fatal(err)
	}
	var running []*sim.Enclave
	for _, kind := range []enclave.Kind{enclave.SGX, enclave.TDX, enclave.SNP, enclave.AzureSNP, enclave.AzureTDX} {
		running = append(running, launchEnclave(t, w, "m", sim.Image{Kind: kind, Name: "orders"}))
	}
	if _, err := w.UpdateVMFirmware(); err != nil {
		t.Fatal(err)
	}
	other, err := sim.OpenWorld(name)
	if err != nil {
		t.Fatal(err)
	}
	satisfies := func(e *sim.Enclave, constraint string) bool {
		c, err := policy.ParseConstraint(constraint)
		if err != nil {
			t.Fatal(err)
		}
		return c.Check(mustVerify(t, w, e), w.Now()) == nil
	}
	for _, old := range running {
		kind, pinned := old.Image().Kind, old.Image().Constraint()
		restarted := launchEnclave(t, other, "m", old.Image())
		if !satisfies(old, pinned) || !satisfies(restarted, restarted.Image().Constraint()) {
			t.Errorf("%s: an enclave fails its own constraint", kind)
		}
		if got := satisfies(restarted, pinned); got != (kind == enclave.SGX) {
			t.Errorf("%s: satisfies the old constraint after a restart: %t", kind, got)
		}
		if kind == enclave.AzureSNP {
			before, after := mustVerify(t, w, old).Claims().SNP, mustVerify(t, w, restarted).Claims().SNP
			if before.IDKeyDigest == [48]byte{} || before.IDKeyDigest != after.IDKeyDigest || after.GuestSVN < before.GuestSVN {
				t.Errorf("signer %x at %d, then %x at %d", before.IDKeyDigest, before.GuestSVN, after.IDKeyDigest, after.GuestSVN)
			}
		}
	}
}

// Updating a machine that is behind gives it the newest firmware. If a named machine already has that, or none is named, a new version is
// published.
func TestFirmwareArrivesMachineByMachine(t *testing.T) {
	t.Parallel()
	w := sim.NewWorld([32]byte{1}, nil)
	for _, step := range []struct {
		machines []string
		want     [3]uint16 // of a, b and c
	}{
		{[]string{"a"}, [3]uint16{1, 0, 0}},
		{[]string{"b"}, [3]uint16{1, 1, 0}},
		{[]string{"a", "c"}, [3]uint16{2, 1, 2}},
		{nil, [3]uint16{3, 3, 3}},
	} {
		newest, err := w.UpdateVMFirmware(step.machines...)
		var got [3]uint16
		for i, machine := range []string{"a", "b", "c"} {
			got[i] = launchEnclave(t, w, machine, sim.Image{Kind: enclave.TDX, Name: "orders"}).Image().Firmware
		}
		if err != nil || got != step.want || w.NextVMFirmware() != newest+1 {
			t.Errorf("%v: firmware %v, want %v; newest %d, next %d, %v", step.machines, got, step.want, newest, w.NextVMFirmware(), err)
		}
	}
	if _, err := w.UpdateVMFirmware(""); !errors.Is(err, sim.ErrHistory) {
		t.Errorf("a machine without a name: %v", err)
	}
}

// Data in existing worlds is bound to the measurements of the first firmware, so they must never change.
func TestFirstFirmwareKeepsItsMeasurements(t *testing.T) {
	t.Parallel()
	measured := func(register, firmware string) [48]byte {
		return sha512.Sum384(framing.Fields("claviger/sim/measurement/v1", []byte(register), []byte(firmware)))
	}
	if (sim.Image{}).MRTD() != measured("MRTD", "claviger simulated firmware 1") ||
		(sim.Image{Kind: enclave.AzureSNP}).Measurement() != measured("MEASUREMENT", "claviger simulated paravisor 1") {
		t.Error("the first firmware has another measurement than in earlier releases")
	}
}

// Machine names are JSON keys in the history file. No name may make that file unreadable.
func TestHistoryStaysReadableWithAnyMachineName(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), "world.json")
	w, err := sim.CreateWorld(name)
	if err != nil {
		t.Fatal(err)
	}
	machines := []string{"kds-a", "Laptop 2", "büro.example"}
	if _, err := w.UpdateVMFirmware(machines...); err != nil {
		t.Fatal(err)
	}
	if err := w.UpdateFirmware(machines...); err != nil {
		t.Fatal(err)
	}
	if _, err := w.UpdateVMFirmware("\xfe", "\xff"); !errors.Is(err, sim.ErrHistory) {
		t.Errorf("two names that are one in JSON: %v", err)
	}
	if w, err = sim.OpenWorld(name); err != nil {
		t.Fatal(err)
	}
	for _, machine := range machines {
		if got := launchEnclave(t, w, machine, sim.Image{Kind: enclave.TDX, Name: "orders"}).Image().Firmware; got != 1 {
			t.Errorf("%s has firmware %d", machine, got)
		}
	}
}
