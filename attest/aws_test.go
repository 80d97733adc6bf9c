package attest_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/vectortest"
	"github.com/claviger/claviger/internal/paste"
)

const genuineNitroTPM = "platforms/nitro/8d02c24a9752e925.cbor"

var genuineNitroTPMTime = time.Unix(1774478165, 0)

func orPanic[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

type awsFixture struct {
	*attest.Verifier
	pki     *simpki.PKI
	machine *simpki.Platform
}

func newAWSFixture() awsFixture {
	pki := orPanic(simpki.New(simpki.Config{Seed: [32]byte{3}, Now: simNow}))
	return awsFixture{orPanic(attest.NewVerifier(attest.Config{Root: pki.Root()})), pki, orPanic(pki.Platform(simpki.PlatformConfig{Name: "m"}))}
}

// newQuote returns a Nitro document in which every byte of PCR n is n+1. If edit is set, it runs before signing.
func (b awsFixture) newQuote(tee attest.TEE, edit func(*simpki.NitroDocument)) *attest.Quote {
	d := simpki.NitroDocument{TPM: tee == attest.NitroTPM, At: simNow, PCRs: map[int][]byte{}, UserData: bytes.Repeat([]byte{7}, 64)}
	for n := range 16 {
		d.PCRs[n] = bytes.Repeat([]byte{byte(n + 1)}, 48)
	}
	if edit != nil {
		edit(&d)
	}
	return orPanic(attest.ParseEvidence(orPanic(b.machine.QuoteNitro(d))))
}

func TestAWSClaims(t *testing.T) {
	t.Parallel()
	b := newAWSFixture()
	for tee, registers := range map[attest.TEE][]byte{attest.Nitro: {1, 2, 3}, attest.NitroTPM: {3, 5, 9, 10, 12, 13}} {
		q := b.newQuote(tee, nil)
		q.Nitro().PCRs[2][0]++ // changing a returned copy must not affect the claims
		v := orPanic(b.Verify(q, nil, simNow))
		v.Claims().Nitro.UserData[0]++
		c := v.Claims()
		if q.TEE() != tee || c.TEE != tee {
			t.Fatalf("TEE = %s in the quote and %s in the claims, want %s", q.TEE(), c.TEE, tee)
		}
		if c.Debug {
			t.Errorf("%s: a production document is reported as debug", tee)
		}
		if !c.Root.Simulated {
			t.Errorf("%s: the root is not marked as simulated", tee)
		}
		if c.TCB.Status != attest.StatusUpToDate {
			t.Errorf("%s: status = %s, want UpToDate", tee, c.TCB.Status)
		}
		if q.CheckReportData() != nil {
			t.Errorf("%s: CheckReportData refused 64 bytes of user data", tee)
		}
		if c.ReportData != [64]byte(c.Nitro.UserData) || c.ReportData[0] != 7 {
			t.Errorf("%s: report data = %x, user data = %x, want both filled with 07", tee, c.ReportData, c.Nitro.UserData)
		}
		if c.Nitro.NotAfter.Sub(simNow) > 3*time.Hour {
			t.Errorf("%s: valid until %v, want at most three hours after %v", tee, c.Nitro.NotAfter, simNow)
		}
		if code := c.Code(); len(code) != 48*len(registers) || !bytes.Equal(slices.Compact(code), registers) {
			t.Errorf("%s: code %x", tee, c.Code())
		}
		if c.Collateral.EarliestExpiry.Year() != 2049 {
			t.Errorf("%s: collateral ends at %v", tee, c.Collateral.EarliestExpiry)
		}
		p, revocable, err := b.VerifyPlatform(q, simNow)
		if err != nil || p != c.Platform || revocable != p.ID() || p.ID() != sha256.Sum256([]byte("claviger/platform/aws/v1"+b.machine.InstanceID())) {
			t.Errorf("%s: VerifyPlatform = %+v, %v; want %+v, identified by its instance ID", tee, p, err, c.Platform)
		}
		text := orPanic(json.Marshal(c))
		var back struct {
			Nitro    map[string]any
			Platform map[string]string
		}
		err = json.Unmarshal(text, &back)
		if err != nil {
			t.Fatalf("unmarshal %s: %v", text, err)
		}
		if len(back.Nitro) != 5 {
			t.Errorf("the JSON has %d Nitro fields, want 5: %s", len(back.Nitro), text)
		}
		if back.Nitro["user_data"] != strings.Repeat("07", 64) {
			t.Errorf("user_data = %v, want 64 bytes of 07", back.Nitro["user_data"])
		}
		if back.Nitro["pcrs"].(map[string]any)["11"] != strings.Repeat("0c", 48) {
			t.Errorf("pcrs = %v, want 48 bytes of 0c in PCR11", back.Nitro["pcrs"])
		}
		if back.Platform["instance_id"] != p.InstanceID {
			t.Errorf("instance_id = %q, want %q", back.Platform["instance_id"], p.InstanceID)
		}
		zero := b.newQuote(tee, func(d *simpki.NitroDocument) { clear(d.PCRs[0]) })
		if debug := orPanic(b.Verify(zero, nil, simNow)).Claims().Debug; debug != (tee == attest.Nitro) || debug != zero.Debug() {
			t.Errorf("%s with a zero PCR0: debug is %t", tee, debug)
		}
	}
}

func TestAWSUserDataOfAnotherLength(t *testing.T) {
	t.Parallel()
	b := newAWSFixture()
	for _, data := range [][]byte{nil, {}, bytes.Repeat([]byte{7}, 63), bytes.Repeat([]byte{7}, 65)} {
		q := b.newQuote(attest.Nitro, func(d *simpki.NitroDocument) { d.UserData = data })
		c := orPanic(b.Verify(q, nil, simNow)).Claims()
		if err := q.CheckReportData(); !errors.Is(err, attest.ErrUserData) || c.ReportData != [64]byte{} || !bytes.Equal(c.Nitro.UserData, data) {
			t.Errorf("%d bytes: %v, %x", len(data), err, c.ReportData)
		}
	}
}

func TestAWSRefusals(t *testing.T) {
	t.Parallel()
	b := newAWSFixture()
	good := b.newQuote(attest.NitroTPM, nil)
	id := []byte(b.machine.InstanceID())
	renamed := orPanic(attest.ParseEvidence(bytes.Replace(good.Raw(), id, bytes.ToUpper(id), 1)))
	for name, c := range map[string]struct {
		verifier *attest.Verifier
		quote    *attest.Quote
		after    time.Duration
		stage    attest.Stage
		want     error
	}{
		"no PCR12":         {b.Verifier, b.newQuote(attest.NitroTPM, func(d *simpki.NitroDocument) { delete(d.PCRs, 12) }), 0, attest.StageParse, nitro.ErrPayload},
		"a short PCR0":     {b.Verifier, b.newQuote(attest.Nitro, func(d *simpki.NitroDocument) { d.PCRs[0] = d.PCRs[0][:32] }), 0, attest.StageParse, nitro.ErrPayload},
		"ended":            {b.Verifier, good, 3*time.Hour + time.Second, attest.StageChain, nitro.ErrExpired},
		"a clock behind":   {b.Verifier, good, -6 * time.Minute, attest.StageChain, attest.ErrClock},
		"another instance": {b.Verifier, renamed, 0, attest.StageSignature, nitro.ErrSignature},
		"the genuine root": {orPanic(attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})), good, 0, attest.StageChain, nitro.ErrChain},
	} {
		at := simNow.Add(c.after)
		_, err := c.verifier.Verify(c.quote, nil, at, attest.WithGrace(24*time.Hour))
		for _, err := range []error{err, c.verifier.VerifyChain(c.quote, at)} {
			if e, ok := errors.AsType[*attest.Error](err); !ok || e.Stage != c.stage || !errors.Is(err, c.want) {
				t.Errorf("%s: got %v, want %v at stage %s", name, err, c.want, c.stage)
			}
		}
	}
}

// AWS collateral is a Nitro document. Even an old one is accepted, and its timestamp becomes the collateral's issue date.
func TestAWSCollateral(t *testing.T) {
	t.Parallel()
	b := newAWSFixture()
	q, made := b.newQuote(attest.NitroTPM, nil), simNow.Add(-100*24*time.Hour).Truncate(time.Second)
	old := orPanic(attest.NitroCollateral(b.newQuote(attest.Nitro, func(d *simpki.NitroDocument) { d.At = made }).Raw()))
	bundle := orPanic(old.Marshal())
	for _, c := range []*attest.Collateral{orPanic(attest.ParseCollateral(bundle)), orPanic(paste.Bundle(bundle))} {
		set, report := orPanic(b.Verify(q, c, simNow)).Claims().Collateral, orPanic(b.VerifyCollateral(c, nil, simNow))
		if !set.LatestIssue.Equal(made) {
			t.Errorf("latest issue = %v, want %v", set.LatestIssue, made)
		}
		if set.Hash != old.Hash() {
			t.Errorf("collateral hash = %x, want %x", set.Hash, old.Hash())
		}
		if set.EarliestExpiry.Year() != 2049 {
			t.Errorf("earliest expiry = %v, want the year 2049", set.EarliestExpiry)
		}
		if report.Set != set || report.TEE != attest.Nitro {
			t.Errorf("VerifyCollateral = %+v, want Nitro with the set %+v", report, set)
		}
	}
	forged := bytes.Clone(old.Nitro)
	forged[len(forged)-1]++
	if old.Hash() == (&attest.Collateral{Nitro: forged}).Hash() {
		t.Error("the hash ignores the document")
	}
	for want, c := range map[error]*attest.Collateral{
		nitro.ErrSignature: {Nitro: forged},
		nitro.ErrTruncated: {Nitro: old.Nitro[:100]},
		attest.ErrBundle:   {Nitro: old.Nitro, AMDCRL: []byte{1}},
		attest.ErrMismatch: orPanic(b.pki.Collateral(attest.SGX, simpki.DefaultFMSPC, simNow)),
		attest.ErrClock:    orPanic(b.pki.CollateralFor(attest.Nitro, [6]byte{}, "", simNow.Add(6*time.Minute))),
	} {
		if _, err := b.Verify(q, c, simNow); !errors.Is(err, want) {
			t.Errorf("%v, want %v", err, want)
		}
	}
	intel := orPanic(b.machine.QuoteSGX(sgx.Report{}))
	if _, err := b.Verify(orPanic(attest.Parse(intel)), old, simNow); !errors.Is(err, attest.ErrMismatch) {
		t.Errorf("an SGX quote with AWS's collateral: %v", err)
	}
	if _, err := attest.NitroCollateral(intel); err == nil {
		t.Error("an SGX quote became AWS's collateral")
	}
}

func TestAWSPasted(t *testing.T) {
	t.Parallel()
	raw := newAWSFixture().newQuote(attest.Nitro, nil).Raw()
	for _, file := range [][]byte{raw, fmt.Appendf(nil, "%x\n", raw), orPanic(json.Marshal(raw))} {
		if got, err := paste.Quote(file); err != nil || !bytes.Equal(got, raw) {
			t.Errorf("pasting %.20q did not return the document (error: %v)", file, err)
		}
	}
}

func TestGenuineAWSDocuments(t *testing.T) {
	t.Parallel()
	v := orPanic(attest.NewVerifier(attest.Config{Root: attest.IntelRoot()}))
	kinds := map[attest.TEE]int{}
	for _, name := range vectortest.Glob(t, "platforms/nitro/*.cbor") {
		q := orPanic(attest.ParseEvidence(orPanic(os.ReadFile(name))))
		at, _ := q.Timestamp()
		c := orPanic(v.Verify(q, nil, at)).Claims()
		if c.Root.Name != "aws" || c.Root.Simulated || !attest.TrustCovers(attest.IntelRoot().ID(), c.Root.ID()) || len(c.Platform.InstanceID) != len("i-016a52105bfeb18a2") {
			t.Errorf("%s: claims = %+v, want AWS's genuine root and an instance ID", name, c)
		}
		if _, err := newAWSFixture().Verify(q, nil, at); !errors.Is(err, nitro.ErrChain) {
			t.Errorf("%s under a simulated root: %v", name, err)
		}
		kinds[c.TEE]++
	}
	if kinds[attest.Nitro] < 8 || kinds[attest.NitroTPM] < 1 {
		t.Errorf("verified only %v", kinds)
	}
}
