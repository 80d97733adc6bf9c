package kds

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Azure VMs with the same code can differ in claims that a policy may require. The preview of a change must list them separately.
func TestUsageTellsAzureVMsApart(t *testing.T) {
	t.Parallel()
	kinds := make(map[evidenceKind]bool)
	vms := []attest.AzureClaims{{}, {PCRs: map[int][32]byte{2: {1}}}, {StatelessTPM: true}, {BoundReport: true}}
	for _, vm := range vms {
		kinds[kindOfEvidence([32]byte{1}, &attest.Claims{TDX: &attest.TDXClaims{}, Azure: &vm}, false)] = true
	}
	if len(kinds) != len(vms) {
		t.Errorf("%d VMs count as %d kinds", len(vms), len(kinds))
	}
}

// Revoking one pod must show that it loses access, although another pod with the same guest image got a key later.
func TestUsageTellsPodsApart(t *testing.T) {
	t.Parallel()
	kindOf := func(initData byte) evidenceKind {
		return kindOfEvidence([32]byte{1}, &attest.Claims{TEE: attest.TDX, TDX: &attest.TDXClaims{MRConfigID: [48]byte{initData}}}, false)
	}
	if kindOf(1) == kindOf(2) {
		t.Error("pods with different init data count as one kind")
	}
}

// A policy can name an enclave's role, so each role has its own row. New firmware at AWS makes no new row.
func TestEvidenceOfAWS(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{'a'}, nil)
	machine, err := world.Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	kinds, emptyPolicy := map[evidenceKind]bool{}, new(govern.Document).Enforce()
	for _, image := range []sim.Image{
		{Kind: enclave.NitroTPM, Name: "app"}, {Kind: enclave.NitroTPM, Name: "app"},
		{Kind: enclave.Nitro, Name: "app", Signer: "a role"}, {Kind: enclave.Nitro, Name: "app", Signer: "another role"},
	} {
		if _, err := world.UpdateVMFirmware(); err != nil {
			t.Fatal(err)
		}
		tee, err := machine.Launch(image)
		if err != nil {
			t.Fatal(err)
		}
		raw, err := tee.Quote(t.Context(), [64]byte{})
		if err != nil {
			t.Fatal(err)
		}
		q, err := attest.ParseEvidence(raw)
		if err != nil {
			t.Fatal(err)
		}
		v, err := verifier.Verify(q, nil, world.Now())
		if err != nil {
			t.Fatal(err)
		}
		kinds[kindOfEvidence([32]byte{1}, new(v.Claims()), false)] = true
		numbers := []int{4, 2, 8, 9, 11, 12}
		if image.Kind == enclave.Nitro {
			numbers = []int{0, 1, 2, 3}
		}
		want := api.Build{TEE: string(image.Kind), Measurement: fmt.Sprintf("%x", image.NitroPCR(numbers[0])), PCRs: map[int]string{}}
		for _, n := range numbers {
			want.PCRs[n] = fmt.Sprintf("%x", image.NitroPCR(n))
		}
		if got := compareVerdicts(evidenceUse{evidence: v}, emptyPolicy, emptyPolicy, world.Now()).Build; !reflect.DeepEqual(got, want) {
			t.Errorf("%+v is listed as %+v, want %+v", image, got, want)
		}
	}
	if len(kinds) != 3 {
		t.Errorf("%d kinds of evidence, want one instance and two enclaves", len(kinds))
	}
}
