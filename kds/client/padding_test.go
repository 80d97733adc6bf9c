package client

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/vectortest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// paddedTDXQuote returns a quote that attest.Parse refuses for its padding.
func paddedTDXQuote(t *testing.T) []byte {
	t.Helper()
	machine, err := world().Machine("vm")
	if err != nil {
		t.Fatal(err)
	}
	guest, err := machine.Launch(sim.Image{Kind: enclave.TDX, Name: "shop", Version: "1"})
	if err != nil {
		t.Fatal(err)
	}
	quote, err := guest.PaddedQuote(t.Context(), [64]byte{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := attest.Parse(quote); err == nil {
		t.Fatal("Parse accepts the padded quote, want a refusal of its trailing bytes")
	}
	return quote
}

func TestCollateralIsFoundForAPaddedQuote(t *testing.T) {
	quote := paddedTDXQuote(t)
	if r, err := pcs.RequestFor(quote); err != nil || r.TEE != attest.TDX {
		t.Errorf("RequestFor = %+v, %v, want a request for TDX", r, err)
	}
	if _, err := world().Collateral(t.Context(), quote); err != nil {
		t.Errorf("get the simulator's collateral: got %v, want success", err)
	}
}

// Older nodes refuse padding, so the client must not send it.
func TestAttestSendsNoPadding(t *testing.T) {
	checkAttestSendsNoPadding(t, vectortest.NamedQuote{Name: "a simulated quote", Raw: paddedTDXQuote(t)})
}

func TestAttestSendsRealQuotesWithoutPadding(t *testing.T) {
	testtier.Long(t)
	quotes := vectortest.TDXQuotes(t)
	checkAttestSendsNoPadding(t, quotes...)
	t.Logf("%d inputs", len(quotes))
}

func checkAttestSendsNoPadding(t *testing.T, quotes ...vectortest.NamedQuote) {
	t.Helper()
	inSite(t, func(s *site) {
		var received bytes.Buffer
		recordAttest := func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/v1/attest" {
					r.Body = io.NopCloser(io.TeeReader(r.Body, &received))
				}
				next.ServeHTTP(w, r)
			})
		}
		s.startNode("a:1", func(n *nodeConfig) { n.build = recordAttest })
		c := s.newClient([]string{"a:1"})
		for _, quote := range quotes {
			received.Reset()
			req := tokenRequest
			req.Quote = quote.Raw
			if _, err := c.Attest(s.Context(), req); err != nil {
				s.Fatalf("attest %s: got %v, want success", quote.Name, err)
			}
			var sent api.AttestRequest
			if err := json.Unmarshal(received.Bytes(), &sent); err != nil {
				s.Fatalf("decode the request that the node received: got %v, want success", err)
			}
			if _, err := attest.Parse(sent.Quote); err != nil {
				s.Errorf("parse %s as the node received it: got %v, want success", quote.Name, err)
			}
		}
	})
}
