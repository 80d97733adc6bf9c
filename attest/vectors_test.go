package attest_test

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/vectortest"
)

func verifyParts(v *attest.Verifier, part map[string][]byte, at time.Time) (*attest.Verified, error) {
	q, err := attest.Parse(part[vectortest.Quote])
	if err != nil {
		return nil, err
	}
	return v.Verify(q, collateralOf(part), at)
}

func collateralOf(part map[string][]byte) *attest.Collateral {
	return &attest.Collateral{
		TCBInfo: part[vectortest.TCBInfo], QEIdentity: part[vectortest.QEIdentity], TCBSigningChain: part[vectortest.TCBChain],
		PCKCRL: part[vectortest.PCKCRL], RootCRL: part[vectortest.RootCRL],
	}
}

func intelVerifier(t testing.TB) *attest.Verifier {
	t.Helper()
	v, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// mustRefuse reports whether the case's PCK chain is really invalid. Intel's library also reports "untrusted" for a chain
// with an older root certificate, but that certificate has the same key, so we accept it. The two remaining refusals are
// chains with a changed byte (a subject attribute's type in the PCK CA, the key in the root), whose signatures do not
// verify.
func mustRefuse(c *vectortest.Case) bool {
	return c.Expect.PCKChain != "OK" && c.Expect.PCKChain != "SGX_PCK_CERT_CHAIN_UNTRUSTED"
}

// TestVectors compares every case with the verdict of Intel's library.
func TestVectors(t *testing.T) {
	t.Parallel()
	verifier := intelVerifier(t)
	var mu sync.Mutex
	counts := map[string]int{}
	for _, c := range vectortest.Cases(t) {
		outcome := "equal status"
		verified, err := verifyParts(verifier, c.Read(t), c.At())
		var refusal *attest.Error
		switch {
		case mustRefuse(&c):
			outcome = "refused chain"
			if !errors.As(err, &refusal) || refusal.Stage != attest.StageChain || verified != nil {
				t.Errorf("%s: Intel says %s, got %v", c.ID, c.Expect.PCKChain, err)
			}
		case err != nil:
			t.Errorf("%s: %v", c.ID, err)
			continue
		default:
			checkCase(t, &c, verified.Claims())
		}
		mu.Lock()
		counts[c.TEE+" v"+string(rune('0'+c.Version))+" "+outcome]++
		mu.Unlock()
	}
	if counts["SGX v3 equal status"] == 0 || counts["TDX v4 equal status"] == 0 || counts["TDX v5 equal status"] == 0 {
		t.Fatalf("too few vectors ran: %v", counts)
	}
	agree, total := 0, 0
	for outcome, n := range counts {
		total += n
		if strings.HasSuffix(outcome, "equal status") {
			agree += n
		}
	}
	t.Logf("reference vectors: %d verdicts compared, %d statuses equal, %d chains refused as by Intel: %v", total, agree, total-agree, counts)
}

func checkCase(t *testing.T, c *vectortest.Case, got attest.Claims) {
	t.Helper()
	if string(got.TCB.Status) != c.Expect.Status {
		t.Errorf("%s: status %s, Intel says %s", c.ID, got.TCB.Status, c.Expect.Status)
	}
	if hex.EncodeToString(got.Platform.FMSPC[:]) != c.FMSPC || !strings.EqualFold(got.Platform.CA, c.CA) ||
		!strings.EqualFold(string(got.TEE), c.TEE) || got.QuoteVersion != c.Version {
		t.Errorf("%s: platform %x %s %s %d", c.ID, got.Platform.FMSPC, got.Platform.CA, got.TEE, got.QuoteVersion)
	}
	at := c.At()
	if got.Collateral.EarliestExpiry.Before(at) || got.Collateral.LatestIssue.After(at) {
		t.Errorf("%s: collateral from %v to %v at %v", c.ID, got.Collateral.LatestIssue, got.Collateral.EarliestExpiry, at)
	}
}

// TestNegatives applies every mutation: what Intel's library refuses is refused, and what it accepts is either accepted or
// refused for one of the documented reasons of being stricter.
func TestNegatives(t *testing.T) {
	t.Parallel()
	verifier := intelVerifier(t)
	counts := map[string]int{}
	for _, n := range vectortest.Negatives(t) {
		verified, err := verifyParts(verifier, n.Read(t), n.At())
		version := n.Base.Name[:2] // names start with v3, v4 or v5
		switch {
		case n.IntelRefuses():
			counts[version+" refused as by Intel"]++
			if err == nil || verified != nil {
				t.Errorf("%s %s %s: accepted, Intel says %v", n.ID, n.Base.Name, n.Label, n.Intel)
			}
		case err == nil:
			counts[version+" accepted as by Intel"]++
		default:
			counts[version+" stricter than Intel"]++
			if reason := reasonForStrictness(&n); reason == "" {
				t.Errorf("%s %s %s: refused without a documented reason: %v", n.ID, n.Base.Name, n.Label, err)
			} else {
				t.Logf("stricter: %s %q: %s: %v", version, n.Label, reason, err)
			}
		}
	}
	if counts["v3 refused as by Intel"] == 0 || counts["v4 refused as by Intel"] == 0 || counts["v5 refused as by Intel"] == 0 {
		t.Fatalf("too few negatives ran: %v", counts)
	}
	t.Logf("negative vectors: none that Intel refuses is accepted: %v", counts)
}

// reasonForStrictness says why this verifier refuses what Intel's library accepts, as DESIGN.md does; "" where it should not.
func reasonForStrictness(n *vectortest.Negative) string {
	for label, reason := range map[string]string{
		"trailing":             "one quote, one encoding",
		"whitespace":           "the signature covers the bytes as Intel wrote them",
		"uppercase hex escape": "the signature covers the bytes as Intel wrote them",
		"extra top-level key":  "nothing unsigned travels beside a signed document",
	} {
		if strings.Contains(n.Label, label) {
			return reason
		}
	}
	return ""
}

// Intel's library re-serialises documents before it verifies them, so it accepts other encodings of what Intel signed.
// With ReserializedCollateralUnsafe we accept them too, with the same status, and still refuse everything that Intel
// refuses.
func TestNegativesReserialized(t *testing.T) {
	t.Parallel()
	relaxed, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot(), ReserializedCollateralUnsafe: true})
	if err != nil {
		t.Fatal(err)
	}
	accepted, refused := 0, 0
	for _, n := range vectortest.Negatives(t) {
		verified, err := verifyParts(relaxed, n.Read(t), n.At())
		switch {
		case n.IntelRefuses():
			refused++
			if err == nil || verified != nil {
				t.Errorf("%s %s %s: accepted, Intel says %v", n.ID, n.Base.Name, n.Label, n.Intel)
			}
		case reasonForStrictness(&n) != "" && !strings.Contains(n.Label, "trailing"):
			accepted++
			if err != nil {
				t.Errorf("%s %s %s: %v", n.ID, n.Base.Name, n.Label, err)
			} else if got := verified.Claims().TCB.Status; string(got) != n.Base.Expect.Status {
				t.Errorf("%s %s %s: status %s", n.ID, n.Base.Name, n.Label, got)
			}
		}
	}
	if accepted == 0 || refused == 0 {
		t.Fatalf("%d accepted, %d refused", accepted, refused)
	}
	t.Logf("relaxed: %d re-serialised documents accepted as by Intel, %d refusals of Intel's refused", accepted, refused)
}

// Collateral that a caching service has re-serialised is accepted only with ReserializedCollateralUnsafe. Even then,
// changed values are refused.
func TestReserializedCollateral(t *testing.T) {
	t.Parallel()
	w := newIntelFixture(t, 1)
	relaxed, err := attest.NewVerifier(attest.Config{Root: w.pki.Root(), ReserializedCollateralUnsafe: true})
	if err != nil {
		t.Fatal(err)
	}
	for _, tee := range []attest.TEE{attest.SGX, attest.TDX} {
		m := w.newMachine(t, simpki.PlatformConfig{Name: "a", TCB: attest.StatusOutOfDate})
		q := mustParse(t, quoteOf(t, m, tee))
		good := w.issueCollateral(t, tee, m.FMSPC())
		again := *good
		for _, part := range []*[]byte{&again.TCBInfo, &again.QEIdentity} {
			var any map[string]any
			if err := json.Unmarshal(*part, &any); err != nil {
				t.Fatal(err)
			}
			if *part, err = json.MarshalIndent(any, "", "  "); err != nil {
				t.Fatal(err)
			}
		}
		for range 2 { // the second round uses the relaxed verifier's cache
			verified, err := w.verifier.Verify(q, &again, simNow)
			checkStage(t, "strict", verified, err, attest.StageCollateral)
			verified, err = relaxed.Verify(q, &again, simNow)
			checkStage(t, "relaxed", verified, err, "")
			if got := verified.Claims().TCB; got.Status != attest.StatusOutOfDate || len(got.Advisories) == 0 {
				t.Errorf("relaxed claims %+v", got)
			}
		}
		if s := relaxed.Stats().Collateral; s.Hits == 0 {
			t.Errorf("collateral cache = %+v, want a hit", s)
		}
		forged := again
		forged.TCBInfo = bytes.ReplaceAll(again.TCBInfo, []byte(`"OutOfDate"`), []byte(`"UpToDate"`))
		if bytes.Equal(forged.TCBInfo, again.TCBInfo) {
			t.Fatal("nothing changed")
		}
		verified, err := relaxed.Verify(q, &forged, simNow)
		checkStage(t, "relaxed, forged", verified, err, attest.StageCollateral)
	}
}
