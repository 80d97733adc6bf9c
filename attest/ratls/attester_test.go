package ratls

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"github.com/claviger/claviger/attest"
)

// Attester returns a quote over the report data, with collateral if there is any. If either step fails, it returns no evidence.
func TestAttester(t *testing.T) {
	t.Parallel()
	failure := errors.New("no")
	set := &attest.Collateral{AMDCRL: []byte{1}}
	bundle, err := set.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		quoting, fetching error
		set               *attest.Collateral
		want              Evidence
	}{
		"with collateral": {nil, nil, set, Evidence{Quote: []byte{7, 7}, Collateral: bundle}}, "alone": {nil, nil, nil, Evidence{Quote: []byte{7, 7}}},
		"no quote": {failure, nil, set, Evidence{}}, "no collateral": {nil, failure, set, Evidence{}},
	} {
		make := Attester(
			func(_ context.Context, data [64]byte) ([]byte, error) { return data[:2], c.quoting },
			func(_ context.Context, quote []byte) (*attest.Collateral, error) {
				if !bytes.Equal(quote, []byte{7, 7}) {
					t.Errorf("%s: collateral for %x", name, quote)
				}
				return c.set, c.fetching
			})
		ev, err := make(t.Context(), [64]byte{7, 7, 7})
		if (err != nil) != (c.quoting != nil || c.fetching != nil) || !bytes.Equal(ev.Quote, c.want.Quote) || !bytes.Equal(ev.Collateral, c.want.Collateral) {
			t.Errorf("%s: evidence = %+v, %v; want %+v, and an error only if a step failed", name, ev, err, c.want)
		}
	}
}

// Boot.Evidence returns the completed evidence that peers get, or the error from quoting.
func TestEvidenceOfABoot(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	boot := b.newBoot("node")
	boot.Complete = func(_ context.Context, ev Evidence) (Evidence, error) {
		ev.Attachment = []byte{1}
		return ev, nil
	}
	if ev, err := boot.Evidence(t.Context()); err != nil || len(ev.Quote) == 0 || len(ev.Attachment) != 1 {
		t.Errorf("Evidence = %+v, %v; want a quote with the attachment", ev, err)
	}
	failure := errors.New("no")
	broken := b.newBoot("node")
	broken.Attest = func(context.Context, [64]byte) (Evidence, error) { return Evidence{}, failure }
	if ev, err := broken.Evidence(t.Context()); !errors.Is(err, failure) || ev.Quote != nil {
		t.Errorf("Evidence = %+v, %v; want only the error from Attest", ev, err)
	}
}
