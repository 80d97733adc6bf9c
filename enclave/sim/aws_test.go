package sim_test

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"
	"github.com/veraison/go-cose"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
)

func orPanic[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

var awsBirth = time.Date(2026, 3, 1, 12, 0, 2, 0, time.UTC)

// Simulated AWS documents verify independently of package nitro: go-cose checks the signature, and crypto/x509 the chain.
func TestAWSDocumentsUnderGoCOSE(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{1}, func() time.Time { return awsBirth })
	for _, kind := range []enclave.Kind{enclave.Nitro, enclave.NitroTPM} {
		tee := orPanic(orPanic(world.Machine("m")).Launch(sim.Image{Kind: kind, Name: "app"}))
		var message cose.UntaggedSign1Message
		var payload struct {
			Certificate []byte   `cbor:"certificate"`
			Bundle      [][]byte `cbor:"cabundle"`
		}
		if err := errors.Join(message.UnmarshalCBOR(orPanic(tee.Quote(t.Context(), [64]byte{1}))), cbor.Unmarshal(message.Payload, &payload)); err != nil {
			t.Fatal(err)
		}
		leaf := orPanic(x509.ParseCertificate(payload.Certificate))
		verifier := orPanic(cose.NewVerifier(cose.AlgorithmES384, leaf.PublicKey))
		if err := message.Verify(nil, verifier); err != nil {
			t.Errorf("%s: %v", kind, err)
		}
		message.Payload[100]++
		if message.Verify(nil, verifier) == nil {
			t.Errorf("%s: a changed payload verifies", kind)
		}
		options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: awsBirth}
		options.Roots.AddCert(orPanic(x509.ParseCertificate(payload.Bundle[0])))
		for _, der := range payload.Bundle[1:] {
			options.Intermediates.AddCert(orPanic(x509.ParseCertificate(der)))
		}
		if chains, err := leaf.Verify(options); err != nil || len(chains[0]) != 5 {
			t.Errorf("%s: verify the leaf: %v, want a chain of 5 certificates", kind, err)
		}
	}
}

// Simulated AWS documents reflect the world's clock, firmware updates, the image and injected faults.
func TestAWSDocumentsFollowTheWorld(t *testing.T) {
	t.Parallel()
	now := awsBirth
	world := sim.NewWorld([32]byte{1}, func() time.Time { return now })
	machine, verifier := orPanic(world.Machine("m")), orPanic(attest.NewVerifier(attest.Config{Root: world.Root()}))
	prove := func(image sim.Image) (attest.Claims, error) {
		raw := orPanic(orPanic(machine.Launch(image)).Quote(t.Context(), [64]byte{1}))
		v, err := verifier.Verify(orPanic(attest.ParseEvidence(raw)), orPanic(world.Collateral(t.Context(), raw)), now)
		return v.Claims(), err
	}
	for kind, changes := range map[enclave.Kind]string{enclave.Nitro: "[]", enclave.NitroTPM: "[0 1 7]"} { // the PCRs that a firmware update changes
		image := sim.Image{Kind: kind, Name: "app", Version: "1"}
		before := orPanic(prove(image))
		orPanic(world.UpdateVMFirmware())
		now = now.Add(4007 * time.Hour)
		after := orPanic(prove(image))
		var changed []int
		for n := range 24 {
			if before.Nitro.PCRs[n] != after.Nitro.PCRs[n] {
				changed = append(changed, n)
			}
		}
		left := after.Nitro.NotAfter.Sub(now)
		if fmt.Sprint(changed) != changes || string(after.TEE) != string(kind) || !after.Nitro.Timestamp.Equal(now) || left != 3*time.Hour-2*time.Second {
			t.Errorf("%s: registers %v changed, and %v are left of %+v", kind, changed, left, after.Nitro)
		}
		if !strings.Contains(image.Constraint(), fmt.Sprintf("_PCR2:%x", after.Nitro.PCRs[2])) {
			t.Errorf("%s: the constraint %s lacks the document's PCR2", kind, image.Constraint())
		}
		image.Version = "2"
		if bytes.Equal(orPanic(prove(image)).Code(), after.Code()) {
			t.Errorf("%s: two versions have one code", kind)
		}
	}
	if got := fmt.Sprintf("%x", sim.Image{Kind: enclave.NitroTPM}.NitroPCR(2)); !strings.HasPrefix(got, "518923b0") {
		t.Errorf("PCR2 is %s, and not that of a genuine instance", got)
	}
	if !orPanic(prove(sim.Image{Kind: enclave.Nitro, Name: "app", Debug: true})).Debug {
		t.Error("the debug mode does not show")
	}
	machine.SetNitroFault(func(d *simpki.NitroDocument) { d.LeafLife = time.Second })
	if _, err := prove(sim.Image{Kind: enclave.Nitro, Name: "app"}); !errors.Is(err, nitro.ErrExpired) {
		t.Errorf("a leaf that has ended: %v", err)
	}
	machine.SetNitroFault(nil)
	orPanic(prove(sim.Image{Kind: enclave.Nitro, Name: "app"}))
}
