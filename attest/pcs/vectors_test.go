package pcs_test

import (
	"fmt"
	"maps"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/simpki/pcsserver"
	"github.com/claviger/claviger/attest/vectortest"
)

// TestIntelsCollateral checks that the client accepts the collateral that Intel has signed over the years, and reports the
// same facts about it as the verifier does. An in-memory server imitates Intel's service for each recorded set. The client
// trusts Intel's root, and its clock shows the time of the reference case.
func TestIntelsCollateral(t *testing.T) {
	t.Parallel()
	cases := vectortest.Cases(t)
	verifier, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})
	if err != nil {
		t.Fatal(err)
	}
	seen := map[string]bool{}
	for _, tc := range cases {
		collateral := maps.Clone(tc.Files)
		delete(collateral, vectortest.Quote)
		key := fmt.Sprint(collateral)
		// Test each set once. The server takes the issuer of the PCK revocation list from the quote's certificate chain,
		// so skip the quotes whose chain is broken.
		if seen[key] || strings.HasSuffix(tc.Expect.PCKChain, "_INVALID_ISSUER") {
			continue
		}
		seen[key] = true
		now, part := tc.At(), tc.Read(t)
		q, err := attest.Parse(part[vectortest.Quote])
		if err != nil {
			t.Fatal(err)
		}
		issuer, err := attest.PCKIssuer(q)
		if err != nil {
			t.Fatal(err)
		}
		r, err := pcs.RequestFor(part[vectortest.Quote])
		if err != nil {
			t.Fatal(err)
		}
		served := map[string]struct {
			body   []byte
			header string
			chain  []byte
		}{
			"/" + string(r.TEE) + "/certification/v4/tcb":         {part[vectortest.TCBInfo], "TCB-Info-Issuer-Chain", part[vectortest.TCBChain]},
			"/" + string(r.TEE) + "/certification/v4/qe/identity": {part[vectortest.QEIdentity], "SGX-Enclave-Identity-Issuer-Chain", part[vectortest.TCBChain]},
			"/sgx/certification/v4/pckcrl":                        {part[vectortest.PCKCRL], "SGX-PCK-CRL-Issuer-Chain", issuer},
			"/IntelSGXRootCA.der":                                 {part[vectortest.RootCRL], "", nil},
		}
		hosts := map[string]int{}
		client, err := pcs.NewClient(pcs.Config{
			Verifier: verifier, Clock: func() time.Time { return now },
			HTTPClient: &http.Client{Transport: memoryTransport{http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				hosts[r.URL.Host]++
				part, ok := served[r.URL.Path]
				if !ok {
					http.NotFound(w, r)
					return
				}
				if part.header != "" {
					w.Header().Set(part.header, pcsserver.EncodeChain(part.chain))
				}
				_, _ = w.Write(part.body)
			})}},
		})
		if err != nil {
			t.Fatal(err)
		}
		set, err := client.Fetch(t.Context(), r)
		if err != nil {
			t.Errorf("%s: %v", tc.ID, err)
			continue
		}
		verified, err := verifier.Verify(q, set.Collateral, now)
		if err != nil {
			t.Errorf("%s: %v", tc.ID, err)
			continue
		}
		got, want := set.Report.Set, verified.Claims().Collateral
		// Only the quote knows when its PCK certificate expires.
		if want.EarliestExpiry.After(got.EarliestExpiry) {
			t.Errorf("%s: expiry %v, claims say %v", tc.ID, got.EarliestExpiry, want.EarliestExpiry)
		}
		got.EarliestExpiry = want.EarliestExpiry
		if got != want {
			t.Errorf("%s: report\n%+v\nclaims\n%+v", tc.ID, got, want)
		}
		if hosts["api.trustedservices.intel.com"] != 3 || hosts["certificates.trustedservices.intel.com"] != 1 {
			t.Errorf("%s: asked %v", tc.ID, hosts)
		}
	}
	if len(seen) < 50 {
		t.Errorf("only %d sets of collateral", len(seen))
	}
	t.Logf("%d sets of %d cases", len(seen), len(cases))
}
