package policy

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/tdx"
)

// A POLICY token returns its policy ID, and cannot be combined with other tokens.
func TestGoverned(t *testing.T) {
	t.Parallel()
	id := [32]byte{1, 31: 2}
	c := Governed(id)
	if got, ok := mustParse(t, c.String()).Governed(); !ok || got != id {
		t.Errorf("policy ID of %s: got %x, %t; want %x", c, got, ok, id)
	}
	if _, ok := mustParse(t, "C:"+codeA).Governed(); ok {
		t.Error("a constraint for an enclave stands for a policy")
	}
	for text, want := range map[string]error{
		c.String() + " C:" + codeA: ErrUnused, c.String() + " SEC:SECURE": ErrUnused, "POLICY:" + codeA[1:]: ErrValue, c.String() + " " + c.String(): ErrDuplicate,
	} {
		if _, err := ParseConstraint(text); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", text, err, want)
		}
	}
}

// Claims whose contents contradict their TEE field are denied.
func TestClaimsThatContradictTheirTEEAreDenied(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*attest.Claims){
		"no kind":        func(c *attest.Claims) { c.TEE = "" },
		"no SNP report":  func(c *attest.Claims) { c.SNP = nil },
		"a TD's kind":    func(c *attest.Claims) { c.TEE = attest.TDX },
		"Azure's SNP":    func(c *attest.Claims) { c.TEE, c.SNP = attest.AzureSNP, nil },
		"an SGX enclave": func(c *attest.Claims) { c.TEE = attest.SGX },
	} {
		claims := snpClaims()
		change(&claims)
		if got := failedClauses(t, "SNP:"+launch+" KERNEL_HASHES", claims); len(got) == 0 || got[0] != "TEE" {
			t.Errorf("%s: failed %q, want TEE first", name, got)
		}
	}
}

// ReadConstraint corrects the case of values that have only one valid spelling.
func TestReadCase(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"c:" + codeA + " advisory:intel-sa-00334 grace:p14d":                        "C:" + codeA + " ADVISORY:INTEL-SA-00334 GRACE:P14D",
		"snp:" + launch + " kernel_hashes amdtcb:genoa-AliasCheck-mit10-mit2-snp30": "SNP:" + launch + " KERNEL_HASHES AMDTCB:genoa-snp30-mit2-mit10-aliascheck",
		"snp:" + launch + " kernel_hashes amdcpu:Genoa amdtcb:GENOA-SNP23":          "SNP:" + launch + " KERNEL_HASHES AMDCPU:genoa AMDTCB:genoa-snp23",
	} {
		if got, err := ReadConstraint(text); err != nil || got != mustParse(t, want) {
			t.Errorf("%s is read as %q, %v; want %q", text, got, err, want)
		}
	}
	if _, err := ParseConstraint("SNP:" + launch + " KERNEL_HASHES AMDTCB:rome-snp1"); !errors.Is(err, ErrValue) {
		t.Errorf("firmware of an unknown product: got %v, want ErrValue", err)
	}
}

// A TD whose firmware measured no kernel could run any.
func TestOfUnmeasuredTD(t *testing.T) {
	t.Parallel()
	raw, err := newSimulation(t).newPlatform(simpki.PlatformConfig{Name: "a"}).QuoteTDX(tdx.Body{MRTD: [48]byte{1}})
	if err != nil {
		t.Fatal(err)
	}
	q, err := attest.Parse(raw)
	if err != nil {
		t.Fatal(err)
	}
	if c, err := Of(q, true); !errors.Is(err, ErrUnknownKernel) || !c.IsZero() {
		t.Errorf("Of for a TD without RTMRs: got %s, %v; want ErrUnknownKernel and no constraint", c, err)
	}
}

// Errors show the beginning of a token, and the alternative where the clause does not name it.
func TestErrorsAreShort(t *testing.T) {
	t.Parallel()
	for token, want := range map[string]string{
		strings.Repeat("X", 32): strings.Repeat("X", 32), strings.Repeat("X", 33): strings.Repeat("X", 32), strings.Repeat("\x80", 40): strings.Repeat("\x80", 28),
	} {
		_, err := ParseConstraint(token)
		if e, ok := errors.AsType[*ParseError](err); !ok || e.Token != want {
			t.Errorf("%q: got %v, want a ParseError for the token %q", token, err, want)
		}
	}
	for alternative, want := range map[string]string{"": "C: want", "C:aa": "C: want", "allow 2: C:aa": "allow 2: C: want", "allow 2: S:bb": "allow 2: S:bb: C: want"} {
		err := &Denied{[]Failure{{Alternative: alternative, Clause: "C", Want: "aa"}}}
		if !strings.HasPrefix(err.Error(), "policy: denied; "+want) {
			t.Errorf("%q: got %v, want a failure that begins with %q", alternative, err, want)
		}
	}
}
