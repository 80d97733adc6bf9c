package policy

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/claviger/claviger/attest"
)

// separator384 is what real instances have in PCR2.
const separator384 = "518923b0f955d08da077c96aaba522b9decede61c599cea6c41889cfbea4ae4d50529d96fe4d1afdafb65e7f95bf23c4"

var zeros384 = strings.Repeat("00", 48)

// pcrValue is a value that only PCR n has.
func pcrValue(n int) string { return strings.Repeat(fmt.Sprintf("%02x", 0xa0+n), 48) }

var (
	instance = "NITROTPM:" + pcrValue(4) + " NITROTPM_PCR2:" + pcrValue(2) + " NITROTPM_PCR8:" + pcrValue(8) + " NITROTPM_PCR9:" + pcrValue(9) +
		" NITROTPM_PCR11:" + pcrValue(11) + " NITROTPM_PCR12:" + pcrValue(12)
	enclaveText = "NITRO:" + pcrValue(0) + " NITRO_PCR1:" + pcrValue(1) + " NITRO_PCR2:" + pcrValue(2)
	role        = " NITRO_PCR3:" + pcrValue(3)
)

// awsClaims has the same registers for both kinds, so only the kind can tell them apart.
func awsClaims(tee attest.TEE) attest.Claims {
	c := attest.Claims{TEE: tee, TCB: attest.TCBClaims{Status: attest.StatusUpToDate}, Nitro: &attest.NitroClaims{PCRs: map[int][48]byte{}}}
	for n := range 24 {
		var value [48]byte
		decodeHexInto(value[:], pcrValue(n))
		c.Nitro.PCRs[n] = value
	}
	return c
}

func TestAWSForm(t *testing.T) {
	t.Parallel()
	for text, kind := range map[string]attest.TEE{instance: attest.NitroTPM, enclaveText: attest.Nitro, enclaveText + role: attest.Nitro} {
		tokens := strings.Fields(text)
		slices.Reverse(tokens)
		c := mustParse(t, strings.Join(tokens, " "))
		if c.String() != text+" SEC:STALE" || c.AWSKind() != kind || c.FeatureLevel() != 16 || c.Weaknesses() != nil {
			t.Errorf("%s: kind %q, level %d, weaknesses %v; want the canonical text, kind %q, level 16 and no weaknesses", c, c.AWSKind(), c.FeatureLevel(), c.Weaknesses(), kind)
		}
		pasted := strings.NewReplacer(":", " = 0x", pcrValue(2), pcrValue(2)[:60]+"\n"+pcrValue(2)[60:]).Replace(strings.ToLower(text))
		if read, err := ReadConstraint(pasted); err != nil || read != c {
			t.Errorf("%q is read as %q: got %v, want %q", pasted, read, err, c)
		}
	}
	for _, c := range []Constraint{{}, mustParse(t, "C:"+codeA), Governed([32]byte{1})} {
		if kind := c.AWSKind(); kind != "" {
			t.Errorf("%q is for %s, want no AWS kind", c, kind)
		}
	}
}

func TestAWSRefusals(t *testing.T) {
	t.Parallel()
	type refusal struct {
		text, token string
		want        error
	}
	cases := []refusal{
		{instance + " " + enclaveText, "NITRO", ErrUnused},
		{instance + role, "NITRO_PCR3", ErrUnused},
		{instance + " NITROTPM:" + launch, "NITROTPM", ErrDuplicate},
		{instance + " NITROTPM_PCR0:" + launch, "NITROTPM_PCR0", ErrUnknown},
		{instance + " NITROTPM_PCR7:" + launch, "NITROTPM_PCR7", ErrUnknown},
		{enclaveText + " NITRO_PCR8:" + launch, "NITRO_PCR8", ErrUnknown},
		{strings.Replace(instance, pcrValue(9), pcr, 1), "NITROTPM_PCR9", ErrValue},
		{strings.Replace(instance, pcrValue(4), zeros384, 1), "NITROTPM", ErrMissing},
		{strings.Replace(instance, pcrValue(4), separator384, 1), "NITROTPM", ErrMissing},
		{strings.NewReplacer(pcrValue(9), separator384, pcrValue(11), zeros384).Replace(instance), "NITROTPM_PCR9", ErrMissing},
		{strings.Replace(enclaveText, pcrValue(0), zeros384, 1), "NITRO", ErrValue},
	}
	for _, text := range []string{instance, enclaveText} {
		for _, token := range strings.Fields(text) {
			key, _, _ := strings.Cut(token, ":")
			cases = append(cases, refusal{strings.Replace(text, token, "", 1), key, ErrMissing})
		}
		for _, token := range []string{
			"EXPIRE:P9D", "EVALUATION:3", "ADVISORY:INTEL-SA-00334", "SEC:INSECURE", "C:" + codeA, "S:" + signA, "TD:" + mrtd, "SNP:" + launch,
			"PCR4:" + pcr, "PROD:1", "VMPL:0", "AMDCPU:genoa", "KERNEL_HASHES", "BOUND_REPORT", "FIRMWARE_ONLY_UNSAFE", "POLICY:" + codeA,
		} {
			key, _, _ := strings.Cut(token, ":")
			cases = append(cases, refusal{text + " " + token, key, ErrUnused})
		}
	}
	for _, c := range cases {
		_, err := ParseConstraint(c.text)
		if e, ok := errors.AsType[*ParseError](err); !ok || e.Token != c.token || e.Err != c.want {
			t.Errorf("%s: %v, want %s: %v", c.text, err, c.token, c.want)
		}
	}
}

// Only the PCRs that a constraint names are checked. So new firmware at AWS, which changes an instance's PCR0, PCR1 and PCR7,
// has no effect.
func TestAWSRegisters(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		text  string
		tee   attest.TEE
		named map[int]string
	}{
		{instance + " SEC:SECURE GRACE:P7D", attest.NitroTPM, map[int]string{
			2: "NITROTPM_PCR2", 4: "NITROTPM", 8: "NITROTPM_PCR8", 9: "NITROTPM_PCR9", 11: "NITROTPM_PCR11", 12: "NITROTPM_PCR12",
		}},
		{enclaveText, attest.Nitro, map[int]string{0: "NITRO", 1: "NITRO_PCR1", 2: "NITRO_PCR2"}},
		{enclaveText + role, attest.Nitro, map[int]string{0: "NITRO", 1: "NITRO_PCR1", 2: "NITRO_PCR2", 3: "NITRO_PCR3"}},
	} {
		all := awsClaims(c.tee)
		for n := range 24 {
			changed, absent := awsClaims(c.tee), awsClaims(c.tee)
			changed.Nitro.PCRs[n], all.Nitro.PCRs[n] = [48]byte{1}, [48]byte{1}
			delete(absent.Nitro.PCRs, n)
			for _, claims := range []attest.Claims{changed, absent} {
				if got := strings.Join(failedClauses(t, c.text, claims), " "); got != c.named[n] {
					t.Errorf("%s, PCR%d: failed %q, want %q", c.tee, n, got, c.named[n])
				}
			}
		}
		if got := failedClauses(t, c.text, all); len(got) != len(c.named) {
			t.Errorf("%s with other values in all registers: failed only %v", c.tee, got)
		}
	}
	absent := awsClaims(attest.NitroTPM)
	delete(absent.Nitro.PCRs, 12)
	if got := failedClauses(t, strings.Replace(instance, pcrValue(12), zeros384, 1), absent); got == nil {
		t.Error("an absent register counts as zeros")
	}
}

// Evidence satisfies only the constraint of its own kind, even if it carries the claims of all kinds.
func TestKindsNeverMix(t *testing.T) {
	t.Parallel()
	texts := map[attest.TEE]string{
		attest.SGX: "S:" + signA + " PROD:7", attest.TDX: "TD:" + mrtd + " FIRMWARE_ONLY_UNSAFE", attest.SNP: "SNPKEY:" + idKey + " FIRMWARE_ONLY_UNSAFE",
		attest.AzureSNP: "SNP:" + launch + azureBootTokens(pcr, zeroPCR, zeroPCR, pcr, zeroPCR), attest.NitroTPM: instance, attest.Nitro: enclaveText,
	}
	for tee := range texts {
		claims := azureClaims()
		claims.TEE, claims.SGX, claims.TDX, claims.Nitro = tee, sgxClaims().SGX, tdxClaims().TDX, awsClaims(tee).Nitro
		for kind, text := range texts {
			err := mustParse(t, text).checkClaims(claims, now, false)
			if (err == nil) != (kind == tee) {
				t.Errorf("%s evidence, constraint for %s: got %v, want success only for the same kind", tee, kind, err)
			} else if err != nil && (kind.OnAWS() || tee.OnAWS()) {
				if !strings.Contains(err.Error(), fmt.Sprintf("got %s evidence", tee)) || !strings.Contains(err.Error(), hintKind) {
					t.Errorf("%s evidence, constraint for %s, without the reason: %v", tee, kind, err)
				}
			}
		}
	}
	if got := failedClauses(t, instance, attest.Claims{TEE: attest.NitroTPM}); !slices.Contains(got, "TEE") {
		t.Errorf("claims without a document: got %v, want a TEE failure", got)
	}
}

func TestEnclavesThatAreAlwaysDenied(t *testing.T) {
	t.Parallel()
	claims := awsClaims(attest.Nitro)
	if got := clausesOf(t, mustParse(t, enclaveText).checkClaims(claims, now, true)); !slices.Equal(got, []string{"TEE"}) {
		t.Errorf("an enclave as a node: got %v, want a TEE failure", got)
	}
	if err := mustParse(t, instance).checkClaims(awsClaims(attest.NitroTPM), now, true); err != nil {
		t.Errorf("an instance as a node: got %v, want success", err)
	}
	claims.Debug = true
	for _, text := range []string{enclaveText, instance, "C:" + codeA + " SEC:INSECURE"} {
		if got := failedClauses(t, text, claims); !slices.Contains(got, "DEBUG") {
			t.Errorf("%s, an enclave in debug mode: got %v, want a DEBUG failure", text, got)
		}
	}
}

// No constraint accepts a document of AWS unless it has that kind's tokens.
func TestPropertyOnlyOwnTokensAcceptAWS(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		c := mustParse(t, strings.Join(genTokens(rt), " "))
		for _, kind := range awsKinds {
			claims := awsClaims(kind.tee)
			for _, token := range strings.Fields(c.String()) { // the document has every value that the constraint names
				key, text, _ := strings.Cut(token, ":")
				for _, r := range slices.Concat(nitroTPM.registers, nitroEnclave.registers) {
					if r.token == key {
						var value [48]byte
						decodeHexInto(value[:], text)
						claims.Nitro.PCRs[r.number] = value
					}
				}
			}
			if err := c.checkClaims(claims, now, false); (err == nil) != (c.AWSKind() == kind.tee) {
				rt.Fatalf("%s evidence, %s: got %v, want success only for the constraint's own kind", kind.tee, c, err)
			}
		}
	})
}

func genAWS(rt *rapid.T, hexOf func(int, string) string) []string {
	tokens := []string{"SEC:" + string(rapid.SampledFrom([]Security{Secure, Stale}).Draw(rt, "sec"))}
	for _, r := range rapid.SampledFrom(awsKinds).Draw(rt, "kind").registers {
		if !r.optional || rapid.Bool().Draw(rt, "optional") {
			tokens = append(tokens, r.token+":"+hexOf(48, r.token))
		}
	}
	return tokens
}
