package simpki_test

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-tdx-guest/verify"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/tdx"
)

const day = 24 * time.Hour

var now = time.Date(2026, 3, 14, 15, 9, 26, 0, time.UTC)

// fixture is a PKI with the production verifier under its root.
type fixture struct {
	*simpki.PKI
	*attest.Verifier
}

func newFixture(t *testing.T, seed byte) fixture {
	t.Helper()
	p, err := simpki.New(simpki.Config{Seed: [32]byte{seed}, Now: now})
	if err != nil {
		t.Fatal(err)
	}
	v, err := attest.NewVerifier(attest.Config{Root: p.Root()})
	if err != nil {
		t.Fatal(err)
	}
	return fixture{p, v}
}

func (b fixture) newMachine(t *testing.T, config simpki.PlatformConfig) *simpki.Platform {
	t.Helper()
	if config.Name == "" {
		config.Name = "machine"
	}
	m, err := b.Platform(config)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// newQuote returns a quote of a TEE with a few fields set, debug as asked for.
func newQuote(t *testing.T, m *simpki.Platform, tee attest.TEE, debug byte) *attest.Quote {
	t.Helper()
	var raw []byte
	var err error
	if tee == attest.SGX {
		raw, err = m.QuoteSGX(sgx.Report{MREnclave: [32]byte{1}, ISVSVN: 4, Attributes: [16]byte{5 | debug<<1},
			ReportData: [64]byte{7}})
	} else {
		raw, err = m.QuoteTDX(tdx.Body{MRTD: [48]byte{1}, TDAttributes: [8]byte{debug, 0, 0, 0x10}, ReportData: [64]byte{7}})
	}
	if err != nil {
		t.Fatal(err)
	}
	q, err := attest.Parse(raw)
	if err != nil {
		t.Fatal(err)
	}
	return q
}

// verifyMachine checks a fresh quote of m at the time now, with the collateral that ca had at the time at.
func (b fixture) verifyMachine(t *testing.T, m *simpki.Platform, tee attest.TEE, ca simpki.CA, at, now time.Time) (attest.Claims, error) {
	t.Helper()
	c, err := b.CollateralFor(tee, m.FMSPC(), ca, at)
	if err != nil {
		t.Fatal(err)
	}
	verified, err := b.Verify(newQuote(t, m, tee, 0), c, now)
	if err != nil {
		return attest.Claims{}, err
	}
	return verified.Claims(), nil
}

var tees = []attest.TEE{attest.SGX, attest.TDX}

// The production verifier gives each simulated platform the status that it was configured with.
func TestEveryStatus(t *testing.T) {
	b := newFixture(t, 1)
	ran := 0
	for _, status := range []attest.Status{
		attest.StatusUpToDate, attest.StatusSWHardeningNeeded, attest.StatusConfigurationNeeded,
		attest.StatusConfigurationAndSWHardeningNeeded, attest.StatusOutOfDate,
		attest.StatusOutOfDateConfigurationNeeded, attest.StatusRevoked, attest.StatusNotSupported,
	} {
		for _, tee := range tees {
			for _, ca := range []simpki.CA{simpki.PlatformCA, simpki.ProcessorCA} {
				m := b.newMachine(t, simpki.PlatformConfig{TCB: status, CA: ca})
				c, err := b.verifyMachine(t, m, tee, ca, now, now)
				if err != nil {
					t.Errorf("%s %s: %v", tee, status, err)
					continue
				}
				if c.TCB.Status != status || c.TCB.Platform.Status != status {
					t.Errorf("%s: status %s, want %s", tee, c.TCB.Status, status)
				}
				quiet := status == attest.StatusUpToDate || status == attest.StatusNotSupported
				if quiet != (len(c.TCB.Advisories) == 0) || !slices.IsSorted(c.TCB.Advisories) {
					t.Errorf("%s %s: advisories %v", tee, status, c.TCB.Advisories)
				}
				ran++
			}
		}
	}
	if ran != 32 {
		t.Errorf("%d of 32 states were verified", ran)
	}
}

// Components merge with the platform as DESIGN states; the expectations are spelled out here.
func TestComponents(t *testing.T) {
	b := newFixture(t, 1)
	for name, c := range map[string]struct {
		config   simpki.PlatformConfig
		sgx, tdx attest.Status
	}{
		"old QE": {simpki.PlatformConfig{QE: attest.StatusOutOfDate}, attest.StatusOutOfDate, attest.StatusOutOfDate},
		"revoked QE": {simpki.PlatformConfig{QE: attest.StatusRevoked, TCB: attest.StatusOutOfDate},
			attest.StatusRevoked, attest.StatusRevoked},
		"unknown QE": {simpki.PlatformConfig{QE: attest.StatusNotSupported},
			attest.StatusNotSupported, attest.StatusNotSupported},
		"old QE, to configure": {simpki.PlatformConfig{QE: attest.StatusOutOfDate, TCB: attest.StatusConfigurationNeeded},
			attest.StatusOutOfDateConfigurationNeeded, attest.StatusOutOfDateConfigurationNeeded},
		"old module":     {simpki.PlatformConfig{Module: attest.StatusOutOfDate}, attest.StatusUpToDate, attest.StatusOutOfDate},
		"revoked module": {simpki.PlatformConfig{Module: attest.StatusRevoked}, attest.StatusUpToDate, attest.StatusRevoked},
		"unknown module": {simpki.PlatformConfig{Module: attest.StatusNotSupported}, attest.StatusUpToDate, attest.StatusNotSupported},
	} {
		m := b.newMachine(t, c.config)
		for tee, want := range map[attest.TEE]attest.Status{attest.SGX: c.sgx, attest.TDX: c.tdx} {
			got, err := b.verifyMachine(t, m, tee, simpki.PlatformCA, now, now)
			if err != nil || got.TCB.Status != want {
				t.Errorf("%s, %s: status %q, %v; want %s", name, tee, got.TCB.Status, err, want)
			}
		}
	}
}

func TestClaims(t *testing.T) {
	b := newFixture(t, 1)
	m := b.newMachine(t, simpki.PlatformConfig{})
	for _, tee := range tees {
		c, err := b.verifyMachine(t, m, tee, simpki.PlatformCA, now, now)
		if err != nil {
			t.Fatal(err)
		}
		if c.TEE != tee {
			t.Errorf("TEE = %s, want %s", c.TEE, tee)
		}
		if c.Debug {
			t.Errorf("%s: a production quote is reported as debug", tee)
		}
		if c.ReportData != [64]byte{7} {
			t.Errorf("%s: report data = %x, want 07 and zeros", tee, c.ReportData)
		}
		if !c.Root.Simulated || c.Root.ID() != b.PKI.Root().ID() {
			t.Errorf("%s: root = %+v, want that of the simulated PKI", tee, c.Root)
		}
		if c.Platform.PPID != m.PPID() || c.Platform.FMSPC != m.FMSPC() || c.Platform.CA != string(simpki.PlatformCA) {
			t.Errorf("%s: platform %+v", tee, c.Platform)
		}
		if issue := c.Collateral.TCBInfoIssueDate; !issue.Equal(now.Truncate(day)) {
			t.Errorf("%s: issued %s", tee, issue)
		}
		if expiry := c.Collateral.EarliestExpiry; !expiry.Equal(now.Truncate(day).Add(30 * day)) {
			t.Errorf("%s: expires %s", tee, expiry)
		}
		if tee == attest.TDX && (c.TCB.Module == nil || c.TCB.Module.Status != attest.StatusUpToDate) {
			t.Errorf("module %+v", c.TCB.Module)
		}
		set, err := b.Collateral(tee, m.FMSPC(), now)
		if err != nil {
			t.Fatal(err)
		}
		if v, err := b.Verify(newQuote(t, m, tee, 1), set, now); err != nil || !v.Claims().Debug {
			t.Errorf("%s: a debug report is not claimed as one (%v)", tee, err)
		}
	}
}

// wantStage fails unless err is a refusal at the stage.
func wantStage(t *testing.T, what string, err error, stage attest.Stage) {
	t.Helper()
	if refusal, ok := errors.AsType[*attest.Error](err); !ok || refusal.Stage != stage {
		t.Errorf("%s: %v, want a refusal at stage %s", what, err, stage)
	}
}

func TestRevocations(t *testing.T) {
	for _, tee := range tees {
		b := newFixture(t, 1)
		m, other := b.newMachine(t, simpki.PlatformConfig{}), b.newMachine(t, simpki.PlatformConfig{Name: "other"})
		b.Revoke(m, now)
		_, err := b.verifyMachine(t, m, tee, simpki.PlatformCA, now, now)
		wantStage(t, "revoked PCK", err, attest.StageRevocation)
		if _, err := b.verifyMachine(t, other, tee, simpki.PlatformCA, now, now); err != nil {
			t.Errorf("another machine: %v", err)
		}
		// The quote still verifies with the previous day's CRL. That is why callers need rollback protection.
		if _, err := b.verifyMachine(t, m, tee, simpki.PlatformCA, now.Add(-day), now); err != nil {
			t.Errorf("verify with the CRL from before the revocation: %v", err)
		}
		b.RevokeTCBSigning(now.Add(day))
		_, err = b.verifyMachine(t, other, tee, simpki.PlatformCA, now.Add(day), now.Add(day))
		wantStage(t, "revoked TCB signing", err, attest.StageCollateral)

		b = newFixture(t, 1)
		if err := b.RevokeCA(simpki.PlatformCA, now); err != nil {
			t.Fatal(err)
		}
		_, err = b.verifyMachine(t, m, tee, simpki.PlatformCA, now, now)
		wantStage(t, "revoked CA", err, attest.StageRevocation)
	}
}

func TestExpiredAndForeign(t *testing.T) {
	b, foreign := newFixture(t, 1), newFixture(t, 2)
	m := b.newMachine(t, simpki.PlatformConfig{})
	for _, tee := range tees {
		_, err := b.verifyMachine(t, m, tee, simpki.PlatformCA, now.Add(-31*day), now)
		wantStage(t, "expired", err, attest.StageRevocation)
		_, err = b.verifyMachine(t, m, tee, simpki.PlatformCA, now.Add(day), now)
		if err == nil {
			t.Errorf("%s: collateral of tomorrow passes", tee)
		}
		_, err = b.verifyMachine(t, m, tee, simpki.ProcessorCA, now, now)
		wantStage(t, "list of the other CA", err, attest.StageRevocation)
		_, err = foreign.verifyMachine(t, m, tee, simpki.PlatformCA, now, now)
		wantStage(t, "another root", err, attest.StageChain)

		c, err := b.Collateral(tee, [6]byte{1}, now)
		if err != nil {
			t.Fatal(err)
		}
		_, err = b.Verify(newQuote(t, m, tee, 0), c, now)
		wantStage(t, "another FMSPC", err, attest.StageCollateral)
		other := tees[0]
		if tee == other {
			other = tees[1]
		}
		c, err = b.Collateral(other, m.FMSPC(), now)
		if err != nil {
			t.Fatal(err)
		}
		_, err = b.Verify(newQuote(t, m, tee, 0), c, now)
		wantStage(t, "another TEE", err, attest.StageCollateral)
	}
}

// After a TCB recovery, a machine is OutOfDate until it installs the update.
func TestRecovery(t *testing.T) {
	b := newFixture(t, 1)
	m := b.newMachine(t, simpki.PlatformConfig{})
	for n := 1; n <= 3; n++ {
		at := now.Add(time.Duration(n) * day)
		if err := b.Recover(at); err != nil {
			t.Fatal(err)
		}
		for _, tee := range tees {
			before, err := b.verifyMachine(t, m, tee, simpki.PlatformCA, at.Add(-day), at.Add(-day))
			if err != nil || before.TCB.Status != attest.StatusUpToDate {
				t.Errorf("recovery %d, the day before: %s, %v", n, before.TCB.Status, err)
			}
			after, err := b.verifyMachine(t, m, tee, simpki.PlatformCA, at, at)
			if err != nil || after.TCB.Status != attest.StatusOutOfDate {
				t.Errorf("recovery %d: %s, %v; want OutOfDate", n, after.TCB.Status, err)
			}
			if after.TCB.EvaluationNumber != before.TCB.EvaluationNumber+1 {
				t.Errorf("recovery %d: evaluation number %d after %d", n, after.TCB.EvaluationNumber, before.TCB.EvaluationNumber)
			}
			patched, err := b.verifyMachine(t, b.newMachine(t, simpki.PlatformConfig{}), tee, simpki.PlatformCA, at, at)
			if err != nil || patched.TCB.Status != attest.StatusUpToDate || patched.Platform.PPID != m.PPID() {
				t.Errorf("recovery %d: patched machine %s, %v", n, patched.TCB.Status, err)
			}
		}
		m = b.newMachine(t, simpki.PlatformConfig{})
	}
}

// The bundle of a set must stay under the limits of everything that carries it.
func TestBundleSize(t *testing.T) {
	b := newFixture(t, 1)
	for _, tee := range tees {
		c, err := b.Collateral(tee, simpki.DefaultFMSPC, now)
		if err != nil {
			t.Fatal(err)
		}
		raw, err := c.Marshal()
		if err != nil {
			t.Fatal(err)
		}
		if len(raw) > 64<<10 {
			t.Errorf("%s: bundle of %d bytes", tee, len(raw))
		}
		t.Logf("%s: bundle of %d bytes", tee, len(raw))
	}
}

// service answers as Intel's provisioning certification service does, from a simulated PKI.
type service struct {
	set      *attest.Collateral
	pckChain string // PCK CA and root in PEM
	asked    map[string]bool
}

func (s *service) Get(address string) (map[string][]string, []byte, error) {
	chain := func(header string, pem []byte) map[string][]string {
		return map[string][]string{header: {url.QueryEscape(string(pem))}}
	}
	for part, answer := range map[string]struct {
		header map[string][]string
		body   []byte
	}{
		"/pckcrl?":           {chain("Sgx-Pck-Crl-Issuer-Chain", []byte(s.pckChain)), s.set.PCKCRL},
		"/tcb?":              {chain("Tcb-Info-Issuer-Chain", s.set.TCBSigningChain), s.set.TCBInfo},
		"/qe/identity":       {chain("Sgx-Enclave-Identity-Issuer-Chain", s.set.TCBSigningChain), s.set.QEIdentity},
		"IntelSGXRootCA.der": {nil, s.set.RootCRL},
	} {
		if strings.Contains(address, part) {
			s.asked[part] = true
			return answer.header, answer.body, nil
		}
	}
	return nil, nil, fmt.Errorf("unexpected request %s", address)
}

// A verifier that shares no code with this project accepts what simpki mints for TDX, and refuses what it should.
func TestIndependentVerifier(t *testing.T) {
	b := newFixture(t, 1)
	root, err := x509.ParseCertificate(b.RootCertificate())
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(root)
	for name, c := range map[string]struct {
		config simpki.PlatformConfig
		revoke bool
		ok     bool
	}{
		"good":           {simpki.PlatformConfig{}, false, true},
		"revoked PCK":    {simpki.PlatformConfig{Name: "stolen"}, true, false},
		"out of date":    {simpki.PlatformConfig{TCB: attest.StatusOutOfDate}, false, false},
		"revoked TCB":    {simpki.PlatformConfig{TCB: attest.StatusRevoked}, false, false},
		"unlisted TCB":   {simpki.PlatformConfig{TCB: attest.StatusNotSupported}, false, false},
		"old QE":         {simpki.PlatformConfig{QE: attest.StatusOutOfDate}, false, false},
		"old TDX module": {simpki.PlatformConfig{Module: attest.StatusOutOfDate}, false, false},
	} {
		m := b.newMachine(t, c.config)
		if c.revoke {
			b.Revoke(m, now)
		}
		set, err := b.Collateral(attest.TDX, m.FMSPC(), now)
		if err != nil {
			t.Fatal(err)
		}
		chain := strings.SplitAfterN(string(m.Chain()), "-----END CERTIFICATE-----\n", 2)
		s := &service{set: set, pckChain: chain[1], asked: map[string]bool{}}
		raw, err := m.QuoteTDX(tdx.Body{TDAttributes: [8]byte{3: 0x10}, XFAM: [8]byte{0xe7, 2, 6}})
		if err != nil {
			t.Fatal(err)
		}
		err = verify.RawTdxQuote(raw, &verify.Options{
			CheckRevocations: true, GetCollateral: true, Getter: s, Now: now, TrustedRoots: pool,
		})
		if c.ok != (err == nil) {
			t.Errorf("%s: go-tdx-guest returned %v, want success: %t", name, err, c.ok)
		}
		if len(s.asked) < 4 {
			t.Errorf("%s: only %v was fetched", name, s.asked)
		}
	}
}
