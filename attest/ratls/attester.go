package ratls

import (
	"context"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/startcheck"
)

// Attester returns a function that combines a quote and its collateral into Evidence, for use as Boot.Attest or by a client of
// the key service. If the collateral function returns nil without an error, only the quote is sent, since key nodes have
// their own collateral.
func Attester(
	quote func(ctx context.Context, reportData [64]byte) ([]byte, error),
	collateral func(ctx context.Context, quote []byte) (*attest.Collateral, error),
) func(ctx context.Context, reportData [64]byte) (Evidence, error) {
	return func(ctx context.Context, reportData [64]byte) (Evidence, error) {
		q, err := quote(ctx, reportData)
		if err != nil {
			return Evidence{}, err
		}
		q = attest.Unpadded(q)
		c, err := collateral(ctx, q)
		if err != nil {
			return Evidence{}, err
		}
		if c == nil {
			return Evidence{Quote: q}, nil
		}
		bundle, err := c.Marshal()
		return Evidence{Quote: q, Collateral: bundle}, err
	}
}

// obtainEvidence calls a program's function for evidence. That function may use EGo directly, and so lack the checks of package ego.
func obtainEvidence[E any](ctx context.Context, produce func(context.Context, [64]byte) (E, error), reportData [64]byte) (E, error) {
	if err := startcheck.MarbleRun(); err != nil {
		var none E
		return none, err
	}
	return produce(ctx, reportData)
}

// obtainUnpadded is like obtainEvidence, and removes the zeros that a quote service may have appended. Peers refuse them.
func obtainUnpadded(ctx context.Context, produce func(context.Context, [64]byte) (Evidence, error), reportData [64]byte) (Evidence, error) {
	ev, err := obtainEvidence(ctx, produce, reportData)
	if err != nil {
		return Evidence{}, err
	}
	ev.Quote = attest.Unpadded(ev.Quote)
	return ev, nil
}
