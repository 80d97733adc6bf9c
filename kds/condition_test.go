package kds

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/kds/state"
)

// White space inside a policy value could inject tokens into the derived constraint, and so allow builds that approvers do not
// see in sgx, tdx and min_svn. Such a document is refused. If an earlier release has already accepted one, only its other
// alternatives apply, and approvers can replace it.
func TestNoTokensInsideValues(t *testing.T) {
	t.Parallel()
	w, p := newPolicyWorld(t, ordersDocument(3))
	machine := w.newPlatform("one", attest.StatusUpToDate)
	good := w.newEvidence(machine, appReport())
	key := w.mustRelease(good, policyKeyRequest(p))
	old := w.newEvidence(machine, appReport(func(r *sgx.Report) { r.MREnclave[0], r.ISVSVN = 0xb2, 1 })) // below min_svn
	otherCode := w.newEvidence(machine, appReport(func(r *sgx.Report) { r.MREnclave, r.MRSigner = [32]byte{0xee}, [32]byte{0xee} }))
	debugged := w.newEvidence(machine, appReport(enableDebug))

	signer, code := strings.Repeat("49", 32), "ee"+strings.Repeat("00", 31)
	for name, c := range map[string]struct {
		tcb *govern.TCB
		ev  api.Evidence
	}{
		"a build below min_svn":      {&govern.TCB{MaxAge: "P90D S:" + signer + " PROD:7"}, old},
		"other code":                 {&govern.TCB{MaxAge: "P90D" + strings.Repeat("\n", 60) + "C:" + code}, otherCode},
		"other code, by an advisory": {&govern.TCB{Advisories: []string{"INTEL-SA-00334 C:" + code}}, otherCode},
		"a debug enclave":            {&govern.TCB{MaxAge: "P90D SEC:INSECURE"}, debugged},
	} {
		w.wantKeyRefused(name, c.ev, policyKeyRequest(p), api.CodePolicyDenied)
		st := w.nextStatement(govern.Change, func(s *govern.Statement) {
			s.Document = ordersDocument(3, func(d *govern.Document) {
				d.Allow = append(d.Allow, govern.Alternative{SGX: &govern.SGX{Enclave: strings.Repeat("a1", 32)}, TCB: c.tcb})
			})
		})
		if _, err := w.submitStatement(st, alice, bob); err == nil {
			t.Errorf("%s: the document was accepted, want a refusal; approvers see only %q", name, st.Document.Allow[1].String())
		}
		w.commitUnchecked(st, alice, bob)
		w.wantKeyRefused(name+", by what is in force", c.ev, policyKeyRequest(p), api.CodePolicyDenied)
		if again := w.mustRelease(good, policyKeyRequest(p)); string(again.Key) != string(key.Key) {
			t.Errorf("%s: the good build has another key", name)
		}
		must[api.StatementReply](t)(w.submitStatement(w.nextStatement(govern.Change, func(s *govern.Statement) { s.Document = ordersDocument(3) }), alice, bob))
	}

	// A space around a value injects nothing, so a document that was signed with one keeps working.
	st := w.nextStatement(govern.Change, func(s *govern.Statement) {
		s.Document = ordersDocument(3, func(d *govern.Document) { d.Allow[0].TCB = &govern.TCB{MaxAge: "P90D "} })
	})
	w.commitUnchecked(st, alice, bob)
	w.mustRelease(good, policyKeyRequest(p))
}

// Otherwise somebody could encrypt to a key that nobody may obtain.
func TestPublicKeyMustBeAllowedByThePolicy(t *testing.T) {
	t.Parallel()
	w, p := newPolicyWorld(t, ordersDocument(3, func(d *govern.Document) {
		d.Keys = []govern.KeyRule{{Name: "mail", Purposes: []string{"x25519"}}}
	}))
	ask := func(name, purpose string) error {
		req := api.PublicKeyRequest{Constraint: policyKeyRequest(p).Constraint, Name: name, Purpose: purpose}
		_, err := w.service.PublicKey(t.Context(), req)
		return err
	}
	if err := ask("mail", "x25519"); err != nil {
		t.Errorf("the allowed key: %v", err)
	}
	denied := &api.Problem{Code: api.CodePolicyDenied}
	if err := ask("other", "x25519"); !errors.Is(err, denied) {
		t.Errorf("another name: got %v, want a denial", err)
	}
	if err := ask("mail", "ed25519"); !errors.Is(err, denied) {
		t.Errorf("another purpose: got %v, want a denial", err)
	}
}

// limitedConnection returns the context of a connection that counts against the limits for unknown clients.
func limitedConnection(t *testing.T) context.Context {
	conn, other := net.Pipe()
	t.Cleanup(func() { other.Close() })
	room := &httpserver.Room{Conns: 1, Log: slog.New(slog.DiscardHandler)}
	server := httpserver.Guard(&http.Server{}, func(context.Context) *httpserver.Room { return room })
	return server.ConnContext(t.Context(), conn)
}

// A host can run its own code in a debug enclave, under allowed firmware, or under a constraint that it writes.
func TestOnlyKnownCodeEscapesTheLimitsOnConnections(t *testing.T) {
	t.Parallel()
	firmware := "7d" + strings.Repeat("00", 47)
	w, p := newPolicyWorld(t, ordersDocument(3, func(d *govern.Document) {
		d.Allow = append(d.Allow, govern.Alternative{SNP: &govern.SNP{Measurement: firmware, FirmwareOnly: true}})
	}))
	machine := w.newPlatform("one", attest.StatusUpToDate)
	collateral := must[*attest.Collateral](t)(w.pki.Collateral(attest.SNP, simpki.DefaultFMSPC, w.clock))
	anyKernel := api.Evidence{
		Quote:      must[[]byte](t)(machine.QuoteSNP(snp.Report{Measurement: [48]byte{0x7d}, ReportData: binding})),
		Collateral: must[[]byte](t)(collateral.Marshal()),
		Binding:    binding,
	}
	for _, c := range []struct {
		name        string
		evidence    api.Evidence
		request     api.KeyRequest
		wantKey     bool
		wantLimited bool
	}{
		{"a listed build", w.newEvidence(machine, appReport()), policyKeyRequest(p), true, false},
		{"a debug enclave", w.newEvidence(machine, appReport(enableDebug)), policyKeyRequest(p), false, true},
		{"any kernel", anyKernel, policyKeyRequest(p), true, true},
		{"a constraint", w.newEvidence(machine, appReport()), newKeyRequest(), true, true},
	} {
		ctx := limitedConnection(t)
		if _, err := w.service.Release(ctx, c.evidence, c.request); (err == nil) != c.wantKey {
			t.Errorf("%s: the release returns %v, want a key: %t", c.name, err, c.wantKey)
		}
		if got := httpserver.GuestOf(ctx).Bounded(); got != c.wantLimited {
			t.Errorf("%s: the connection is limited: %t, want %t", c.name, got, c.wantLimited)
		}
	}
}

// commitUnchecked commits a statement without validating its document, as an earlier release would.
func (w *world) commitUnchecked(st *govern.Statement, signers ...governtest.Person) {
	w.t.Helper()
	st.Claviger, st.Cluster = govern.Label, w.id
	text := must[[]byte](w.t)(st.Marshal())
	signatures := must[[][]byte](w.t)(verifyAndSortSignatures(text, governtest.Signatures(text, signers...)))
	done := must[state.Governed](w.t)(state.Commit[state.Governed](w.t.Context(), w.store.Submit, &state.Govern{Time: w.clock.Unix(), Statement: text, Signatures: signatures}))
	if !done.Done {
		w.t.Fatalf("%d signatures are missing", done.Missing)
	}
}
