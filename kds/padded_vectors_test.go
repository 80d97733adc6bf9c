package kds

import (
	"bytes"
	"context"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/attest/vectortest"
	"github.com/claviger/claviger/internal/paste"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// newIntelWorld bootstraps a cluster that trusts Intel's real root, and whose clock shows the given time.
func newIntelWorld(t *testing.T, simulated *world, at time.Time) *world {
	t.Helper()
	w := &world{t: t, level: simulated.level, pki: simulated.pki, secrets: simulated.secrets, clock: at, machine: state.New()}
	w.store = &store{machine: w.machine}
	cfg := w.newConfig()
	cfg.Judge = w.newJudge(w.machine, attest.IntelRoot())
	cfg.Registerer = nil
	w.service = must[*Service](t)(New(cfg))
	w.bootstrapCluster(func(m *api.Manifest) { m.Root = api.RootOfTrust{ID: attest.IntelRoot().ID()} })
	return w
}

// The Go example of docs/how-to/verify-evidence.md and the service behind /v1/attest report the same status as Intel's library.
func TestRealTDXQuotesVerifyWithPadding(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	verifier := must[*attest.Verifier](t)(attest.NewVerifier(attest.Config{Root: attest.IntelRoot()}))
	simulated := newWorld(t)
	statuses := map[string]int{}
	for _, c := range vectortest.Cases(t) {
		if c.TEE != "TDX" {
			continue
		}
		part := c.Read(t)
		collateral := &attest.Collateral{
			TCBInfo: part[vectortest.TCBInfo], QEIdentity: part[vectortest.QEIdentity], TCBSigningChain: part[vectortest.TCBChain],
			PCKCRL: part[vectortest.PCKCRL], RootCRL: part[vectortest.RootCRL],
		}
		bundle := must[[]byte](t)(collateral.Marshal())
		w := newIntelWorld(t, simulated, c.At())
		for form, raw := range vectortest.Paddings(part[vectortest.Quote]) {
			t.Run(c.ID+" "+form, func(t *testing.T) {
				quote := must[*attest.Quote](t)(attest.Parse(attest.Unpadded(raw)))
				verified := must[*attest.Verified](t)(verifier.Verify(quote, collateral, c.At()))
				if got := string(verified.Claims().TCB.Status); got != c.Expect.Status {
					t.Errorf("status of Verify = %q, want %q", got, c.Expect.Status)
				}
				verdict := must[api.Verdict](t)(w.service.Attest(t.Context(), api.AttestRequest{Quote: raw, Collateral: bundle}))
				if verdict.Status != c.Expect.Status {
					t.Errorf("status of Attest = %q (%s), want %q", verdict.Status, verdict.Error, c.Expect.Status)
				}
				statuses[verdict.Status]++
			})
		}
	}
	if len(statuses) == 0 {
		t.Fatal("no TDX case ran")
	}
	t.Logf("verdicts by status: %v", statuses)
}

// Every entry point for quotes strips the padding of real TDX quotes. This needs no collateral, so it also covers quotes without any.
func TestRealTDXQuotesLoseTheirPadding(t *testing.T) {
	t.Parallel()
	entrances := map[string]func(raw []byte) ([]byte, error){
		"/v1/attest":     unwrapReport,
		"the commands":   paste.Quote,
		"ratls.Attester": func(raw []byte) ([]byte, error) { return passThroughAttester(t.Context(), raw) },
	}
	quotes := vectortest.TDXQuotes(t)
	for _, q := range quotes {
		if _, err := pcs.RequestFor(q.Raw); err != nil {
			t.Errorf("request collateral for %s: %v", q.Name, err)
		}
		for entrance, read := range entrances {
			got, err := read(q.Raw)
			if err != nil {
				t.Errorf("%s refuses %s: %v", entrance, q.Name, err)
			} else if !bytes.Equal(got, q.Raw[:must[int](t)(attest.QuoteSize(q.Raw))]) {
				t.Errorf("%s returns %d of the %d bytes of %s, want exactly the quote", entrance, len(got), len(q.Raw), q.Name)
			}
		}
	}
	t.Logf("%d inputs", len(quotes))
}

func passThroughAttester(ctx context.Context, raw []byte) ([]byte, error) {
	quote := func(context.Context, [64]byte) ([]byte, error) { return raw, nil }
	noCollateral := func(context.Context, []byte) (*attest.Collateral, error) { return nil, nil }
	evidence, err := ratls.Attester(quote, noCollateral)(ctx, [64]byte{})
	return evidence.Quote, err
}
