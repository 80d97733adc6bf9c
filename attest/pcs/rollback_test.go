package pcs_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/simpki/pcsserver"
)

// The service, or a proxy in front of it, returns older documents that are genuine and still valid. The source refuses
// them, also after a restart.
func TestRollback(t *testing.T) {
	t.Parallel()
	older := pcsserver.AsOf(startTime.Add(-2 * day))
	for _, tc := range []struct {
		document pcsserver.Document
		what     string
	}{
		{pcsserver.TCBInfo, "issue date of the TCB info"},
		{pcsserver.QEIdentity, "issue date of the QE identity"},
		{pcsserver.PCKCRL, "date of the PCK revocation list"},
		{pcsserver.RootCRL, "date of the root revocation list"},
	} {
		for _, restart := range []bool{false, true} {
			b := newFixture(t, nil)
			dir := t.TempDir()
			with := func(c *pcs.SourceConfig) { c.Dir = dir }
			source := b.newSource(t, b.newClient(t, nil), with)
			good, err := source.Get(t.Context(), defaultRequest())
			if err != nil {
				t.Fatal(err)
			}
			if restart {
				source = b.newSource(t, b.newClient(t, nil), with)
			}
			b.server.Inject(tc.document, -1, older) // for all responses from now on
			set, err := source.Refresh(t.Context(), defaultRequest())
			checkError(t, tc.what, set, err, pcs.ErrRollback)
			if e, ok := errors.AsType[*pcs.RollbackError](err); !ok || e.What != tc.what || !strings.Contains(err.Error(), "refresh the cache") {
				t.Errorf("older %s: got %v, want a RollbackError that names it and advises a refresh", tc.what, err)
			}
			// The cached set is still served, and can still be refreshed.
			if set, err = source.Get(t.Context(), defaultRequest()); err != nil || set.Report.Set != good.Report.Set {
				t.Errorf("after a rollback of the %s, Get did not return the cached set (error: %v)", tc.what, err)
			}
			b.server.Inject(tc.document, 0, older) // removes the fault
			if _, err = source.Refresh(t.Context(), defaultRequest()); err != nil {
				t.Errorf("%s, the same again: %v", tc.what, err)
			}
		}
	}
}

// Collateral that hides a TCB recovery is refused for its lower evaluation number, even after the cached set has expired.
func TestRollbackOfRecovery(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	if err := b.pki.Recover(startTime); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	with := func(c *pcs.SourceConfig) { c.Dir = dir }
	if _, err := b.newSource(t, b.newClient(t, nil), with).Get(t.Context(), defaultRequest()); err != nil {
		t.Fatal(err)
	}
	b.skew.Store(int64(40 * day))
	// The same seed gives the same PKI, but without the TCB recovery. Its documents are newer in every date, and genuine.
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{7}, Now: startTime})
	if err != nil {
		t.Fatal(err)
	}
	if b.server, err = pcsserver.New(pcsserver.Config{PKI: pki, Clock: b.currentTime}); err != nil {
		t.Fatal(err)
	}
	set, err := b.newSource(t, b.newClient(t, nil), with).Get(t.Context(), defaultRequest())
	checkError(t, "hidden recovery", set, err, pcs.ErrRollback)
	if e, ok := errors.AsType[*pcs.RollbackError](err); !ok || !strings.Contains(e.What, "evaluation number") {
		t.Errorf("got %v, want a RollbackError about the evaluation number", err)
	}
}
