package govern_test

import (
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/attest"
	kinds "github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

// attestImage returns the evidence of an image on simulated AWS.
func attestImage(t *testing.T, world *sim.World, image sim.Image) (*attest.Quote, *attest.Verified) {
	t.Helper()
	machine, err := world.Machine("m")
	if err != nil {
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
	verifier, err := attest.NewVerifier(attest.Config{Root: world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	v, err := verifier.Verify(q, nil, world.Now())
	if err != nil {
		t.Fatal(err)
	}
	return q, v
}

// A policy that is made from an attestation document allows only that build, also after AWS updates its firmware.
func TestPolicyFromAWSDocument(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{'a'}, nil)
	for kind, other := range map[kinds.Kind]kinds.Kind{kinds.NitroTPM: kinds.Nitro, kinds.Nitro: kinds.NitroTPM} {
		image := sim.Image{Kind: kind, Name: "app", Version: "1"}
		q, _ := attestImage(t, world, image)
		c, err := policy.Recommended(q, false)
		if own, _ := policy.Of(q, false); err != nil || own != c {
			t.Fatalf("%s: %q and %q: got %v, want the same constraint from Recommended and Of", kind, c, own, err)
		}
		a, err := govern.AlternativeOf(c)
		if err != nil {
			t.Fatal(err)
		}
		d := &govern.Document{Allow: []govern.Alternative{a}}
		if !d.NamesAWS() || d.FeatureLevel() != 16 || d.OtherMakers() {
			t.Errorf("%s: level %d, want 16, with AWS as the only vendor", kind, d.FeatureLevel())
		}
		images := map[sim.Image]bool{image: true, {Kind: kind, Name: "app", Version: "2"}: false, {Kind: other, Name: "app", Version: "1"}: false}
		if _, err := world.UpdateVMFirmware(); err != nil {
			t.Fatal(err)
		}
		if later, _ := attestImage(t, world, image); kind == kinds.NitroTPM && string(later.Nitro().PCRs[0]) == string(q.Nitro().PCRs[0]) {
			t.Fatal("the instance has no new firmware")
		}
		images[sim.Image{Kind: kinds.Nitro, Name: "app", Version: "1", Debug: true}] = false
		for image, want := range images {
			q, v := attestImage(t, world, image)
			if err := d.Enforce().Admit(v, world.Now()); (err == nil) != want {
				t.Errorf("policy for %s, %+v: got %v, want allowed: %t", kind, image, err, want)
			}
			if own, err := policy.Of(q, false); (own == c) != want || (err != nil) != image.Debug {
				t.Errorf("%+v has the constraint %q: %v", image, own, err)
			}
		}
	}
}

func TestAWSInYAML(t *testing.T) {
	t.Parallel()
	m := strings.Repeat("a1", 48)
	registers := strings.NewReplacer("$", m, "UPPER", "0x"+strings.ToUpper(m))
	const instance, nitro = "nitro_tpm: {pcr2: $, pcr4: $, pcr8: $, pcr9: $, pcr11: $, pcr12: UPPER}", "nitro: {pcr0: $, pcr1: $, pcr2: $}"
	for text, want := range map[string]string{ // want is part of the description or of the error
		instance: "EC2 instances with NitroTPM and PCR2 $ PCR4 $ PCR8 $ PCR9 $ PCR11 $ PCR12 $",
		nitro:    "Nitro Enclaves with PCR0 $ PCR1 $ PCR2 $ under any IAM role",

		"nitro: {pcr0: $, pcr1: $, pcr2: $, pcr3: UPPER}": "Nitro Enclaves with PCR0 $ PCR1 $ PCR2 $ PCR3 $",
		"nitro: {pcr0: $, pcr1: $, pcr2: $ NITRO_PCR3:$}": "white space",
		"nitro: {}": "pcr0 is missing",
		strings.Replace(instance, ", pcr12: UPPER", "", 1):      "pcr12 is missing",
		instance + "\n" + nitro:                                 "two alternatives",
		nitro + "\nsnp: {measurement: $, kernel_hashes: true}":  "two alternatives",
		nitro + "\ntcb: {accept: [UpToDate]}":                   "AWS publishes no TCB status",
		instance + "\npcrs: {7: " + m[:64] + "}":                "for no other kind",
		instance + "\nstateless_tpm: true":                      "for no other kind",
		strings.Replace(nitro, "$", strings.Repeat("0", 96), 1): "debug mode",
	} {
		d := newDocument()
		d.Allow = make([]govern.Alternative, 1)
		if err := yaml.Unmarshal([]byte(registers.Replace(text)), &d.Allow[0]); err != nil {
			t.Fatal(err)
		}
		before := d.Allow[0].String()
		normal, err := d.Normal()
		description := strings.Join(normal.Describe(), "\n")
		if err != nil {
			description = err.Error()
		}
		if !strings.Contains(description, registers.Replace(want)) || (err == nil) != strings.Contains(want, " with ") {
			t.Errorf("%s: got %s, want text that contains %q", text, description, want)
		}
		if d.Allow[0].String() != before {
			t.Errorf("%s: Normal changed its argument", text)
		}
	}
}
