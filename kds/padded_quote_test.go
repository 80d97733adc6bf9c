package kds

import (
	"slices"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// Attest accepts the zeros that real quote services append to a quote, and no other trailing bytes.
func TestAttestQuoteAsItsServiceReturnsIt(t *testing.T) {
	w := newWorld(t)
	honest := w.newEvidence(w.newPlatform("one", ""), appReport())
	for _, c := range []struct {
		name string
		tail []byte
		ok   bool
	}{
		{"nothing follows", nil, true},
		{"70 zeros, as in most TDX quotes of version 4", make([]byte, 70), true},
		{"a buffer of 8,000 bytes, as on Google Cloud", make([]byte, 8000-len(honest.Quote)), true},
		{"other bytes", []byte{0, 1, 0}, false},
	} {
		request := api.AttestRequest{Quote: slices.Concat(honest.Quote, c.tail), Collateral: honest.Collateral}
		verdict, err := w.service.Attest(t.Context(), request)
		if err != nil || verdict.OK != c.ok {
			t.Errorf("%s: want ok = %v, got %q, %v", c.name, c.ok, verdict.Error, err)
		}
	}
}
