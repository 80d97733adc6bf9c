package platform

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
)

type quotingTEE struct{ enclave.TEE }

func (quotingTEE) Quote(_ context.Context, data [64]byte) ([]byte, error) { return data[:], nil }

// If the collateral source fails or hangs, Evidence still returns the quote.
func TestEvidenceWithoutCollateral(t *testing.T) {
	t.Parallel()
	for name, source := range map[string]Source{
		"none":   nil,
		"fails":  func(context.Context, []byte) (*attest.Collateral, error) { return nil, errors.New("no route to host") },
		"silent": func(ctx context.Context, _ []byte) (*attest.Collateral, error) { <-ctx.Done(); return nil, ctx.Err() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := Place{TEE: quotingTEE{}, Collateral: source}
				e, err := p.Evidence(t.Context(), [64]byte{1})
				if err != nil || len(e.Quote) != 64 || len(e.Collateral) != 0 {
					t.Errorf("Evidence = %+v, %v; want a quote without collateral", e, err)
				}
			})
		})
	}
}
