package pcs_test

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/simpki"
)

type unaskedFetcher struct{ t *testing.T }

func (f unaskedFetcher) Fetch(_ context.Context, r pcs.Request) (*pcs.Set, error) {
	f.t.Errorf("the service was asked for %v", r)
	return nil, errors.New("no service")
}

func TestAWSNeedsNoService(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	at := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	pki, err := simpki.New(simpki.Config{Now: at})
	check(err)
	machine, err := pki.Platform(simpki.PlatformConfig{Name: "m"})
	check(err)
	verifier, err := attest.NewVerifier(attest.Config{Root: pki.Root()})
	check(err)
	source, err := pcs.NewSource(pcs.SourceConfig{Fetcher: unaskedFetcher{t}, Verifier: verifier, Update: pcs.Early})
	check(err)
	defer source.Close()
	directory, err := pcs.OpenDirectory(pcs.DirectoryConfig{Path: t.TempDir(), Verifier: verifier, Update: pcs.Early})
	check(err)
	for _, tpm := range []bool{false, true} {
		raw, err := machine.QuoteNitro(simpki.NitroDocument{TPM: tpm, At: at, PCRs: map[int][]byte{0: make([]byte, 48)}})
		check(err)
		for _, collateral := range []func(context.Context, []byte) (*attest.Collateral, error){source.Collateral, directory.Collateral} {
			if c, err := collateral(t.Context(), raw); err != nil || !bytes.Equal(c.Nitro, raw) {
				t.Errorf("the document is not its own collateral: %v", err)
			}
		}
		r, err := pcs.RequestFor(raw)
		check(err)
		if _, err := source.Get(t.Context(), r); r != (pcs.Request{TEE: attest.Nitro}) || !errors.Is(err, pcs.ErrRequest) {
			t.Errorf("request = %v, Get returned %v; want a bare Nitro request and ErrRequest", r, err)
		}
	}
}
