package ratls

import (
	"context"
	"crypto/tls"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/tdx"
)

// instant is the time at which the tests create and verify evidence.
var instant = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// fixture is a simulated Intel PKI with the production verifier.
type fixture struct {
	pki        *simpki.PKI
	verifier   *attest.Verifier
	collateral []byte
	pipelined  bool // every peer speaks claviger/3, and clients send a request with their evidence

	mu        sync.Mutex
	platforms map[string]*simpki.Platform
}

var sharedFixture = sync.OnceValues(func() (*fixture, error) {
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{1}, Now: instant})
	if err != nil {
		return nil, err
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: pki.Root()})
	if err != nil {
		return nil, err
	}
	bundle, err := pki.Collateral(attest.SGX, simpki.DefaultFMSPC, instant)
	if err != nil {
		return nil, err
	}
	raw, err := bundle.Marshal()
	if err != nil {
		return nil, err
	}
	return &fixture{pki: pki, verifier: verifier, collateral: raw, platforms: map[string]*simpki.Platform{}}, nil
})

func newFixture(t *testing.T) *fixture {
	t.Helper()
	b, err := sharedFixture()
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// newPipelinedFixture is like newFixture, for the exchange of claviger/3.
func newPipelinedFixture(t *testing.T) *fixture {
	t.Helper()
	b := newFixture(t)
	return &fixture{pki: b.pki, verifier: b.verifier, collateral: b.collateral, pipelined: true, platforms: map[string]*simpki.Platform{}}
}

// offer makes a hand-made peer offer the given ALPN protocol, or claviger/3 if the fixture is pipelined.
func (b *fixture) offer(protocol string) func(*tls.Config) {
	if b.pipelined {
		protocol = alpn3
	}
	return func(c *tls.Config) { c.NextProtos = []string{protocol} }
}

func (b *fixture) platformNamed(name string) (*simpki.Platform, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if p, ok := b.platforms[name]; ok {
		return p, nil
	}
	p, err := b.pki.Platform(simpki.PlatformConfig{Name: name})
	if err == nil {
		b.platforms[name] = p
	}
	return p, err
}

// newAttester returns the Attest function of a genuine enclave on the named machine. All these enclaves have the same
// measurement, so only the binding of their evidence distinguishes them.
func (b *fixture) newAttester(machine string) func(context.Context, [64]byte) (Evidence, error) {
	return func(_ context.Context, reportData [64]byte) (Evidence, error) {
		p, err := b.platformNamed(machine)
		if err != nil {
			return Evidence{}, err
		}
		quote, err := p.QuoteSGX(sgx.Report{MREnclave: [32]byte{0xaa}, MRSigner: [32]byte{0xbb}, ReportData: reportData})
		return Evidence{Quote: quote, Collateral: b.collateral}, err
	}
}

// tdxQuote is a genuine quote of another kind of TEE.
func (b *fixture) tdxQuote(reportData [64]byte) ([]byte, error) {
	p, err := b.platformNamed("td")
	if err != nil {
		return nil, err
	}
	return p.QuoteTDX(tdx.Body{ReportData: reportData})
}

func (b *fixture) verifyEvidence(_ context.Context, _ Hello, ev Evidence) (*attest.Verified, error) {
	quote, err := attest.Parse(ev.Quote)
	if err != nil {
		return nil, err
	}
	collateral, err := attest.ParseCollateral(ev.Collateral)
	if err != nil {
		return nil, err
	}
	return b.verifier.Verify(quote, collateral, instant)
}

// captureEvidence returns a Verify function that also sends the evidence to out.
func captureEvidence(b *fixture, out chan<- Evidence) func(context.Context, Hello, Evidence) (*attest.Verified, error) {
	return func(ctx context.Context, h Hello, ev Evidence) (*attest.Verified, error) {
		out <- ev
		return b.verifyEvidence(ctx, h, ev)
	}
}

func refuseWith(err error) func(context.Context, Hello, Evidence) (*attest.Verified, error) {
	return func(context.Context, Hello, Evidence) (*attest.Verified, error) { return nil, err }
}

func noProof(context.Context, Hello, Evidence) (*attest.Verified, error) { return nil, nil }
