package kds

import (
	"encoding/json"
	"errors"
	"slices"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
)

func TestAttestVerdicts(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	honest := w.newEvidence(w.newPlatform("one", ""), appReport())
	base := api.AttestRequest{Quote: honest.Quote, Collateral: honest.Collateral}
	other := api.ReportData{9}
	same := api.ReportData(binding)
	cases := map[string]struct {
		change func(*api.AttestRequest)
		ok     bool
		code   api.Code
		stage  string
		claims bool // whether the verdict includes the evidence's claims
	}{
		"genuine":             {func(*api.AttestRequest) {}, true, "", "", true},
		"report data":         {func(r *api.AttestRequest) { r.ReportData = &same }, true, "", "", true},
		"other report data":   {func(r *api.AttestRequest) { r.ReportData = &other }, false, api.CodeEvidenceRefused, "binding", true},
		"constraint":          {func(r *api.AttestRequest) { r.Constraint = constraint }, true, "", "", true},
		"other constraint":    {func(r *api.AttestRequest) { r.Constraint = nodePolicy }, false, api.CodePolicyDenied, "", true},
		"truncated":           {func(r *api.AttestRequest) { r.Quote = r.Quote[:400] }, false, api.CodeEvidenceRefused, "parse", false},
		"collateral missing":  {func(r *api.AttestRequest) { r.Collateral = nil }, false, api.CodeEvidenceRefused, "collateral", false},
		"collateral, garbage": {func(r *api.AttestRequest) { r.Collateral = []byte("x") }, false, api.CodeEvidenceRefused, "parse", false},
		"signature": {func(r *api.AttestRequest) { r.Quote = slices.Clone(r.Quote); r.Quote[100] ^= 1 },
			false, api.CodeEvidenceRefused, "signature", false},
	}
	for name, c := range cases {
		req := base
		c.change(&req)
		v, err := w.service.Attest(t.Context(), req)
		if err != nil {
			t.Fatalf("%s: Attest: %v", name, err)
		}
		if v.OK != c.ok {
			t.Errorf("%s: OK = %t (%s), want %t", name, v.OK, v.Error, c.ok)
		}
		if v.Code != c.code || v.Stage != c.stage {
			t.Errorf("%s: code %q at stage %q, want %q at %q", name, v.Code, v.Stage, c.code, c.stage)
		}
		if (len(v.Claims) > 0) != c.claims {
			t.Errorf("%s: claims = %s, want claims: %t", name, v.Claims, c.claims)
		}
		if !v.OK && v.Error == "" {
			t.Errorf("%s: the negative verdict gives no reason", name)
		}
		if v.ClusterID != w.id {
			t.Errorf("%s: cluster ID = %s, want %s", name, v.ClusterID, w.id)
		}
		if !v.Time.Equal(start) {
			t.Errorf("%s: time = %s, want %s", name, v.Time, start)
		}
		if c.code == api.CodePolicyDenied && len(v.Failures) != 1 {
			t.Errorf("%s: failures %+v, want exactly one", name, v.Failures)
		}
		if c.claims && v.Status != "UpToDate" {
			t.Errorf("%s: status %s, want UpToDate", name, v.Status)
		}
		if raw, err := json.Marshal(v); err != nil || len(raw) > api.MaxReplyBody {
			t.Errorf("%s: encode the verdict: got %d bytes, %v; want at most MaxReplyBody", name, len(raw), err)
		}
	}
	if len(w.store.kinds) != 0 {
		t.Errorf("verdicts wrote %v, want no log entries", w.store.kinds)
	}
}

// A node that has been removed, or cut off, must not answer.
func TestPublicReadsNeedTheQuorum(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	w.store.readErr = ErrNoQuorum
	want := &api.Problem{Code: api.CodeNoQuorum}
	if v, err := w.service.Attest(t.Context(), api.AttestRequest{Quote: ev.Quote, Collateral: ev.Collateral}); !errors.Is(err, want) || v.OK {
		t.Errorf("attest: got %+v %v, want CodeNoQuorum", v, err)
	}
	r, err := w.service.PublicKey(t.Context(), api.PublicKeyRequest{Constraint: constraint, Name: "n", Purpose: "age"})
	if !errors.Is(err, want) || r.PublicKey != nil {
		t.Errorf("public: got %+v %v, want %v and no result", r, err, want)
	}
}

func TestAttestBadRequests(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for name, c := range map[string]struct {
		req  api.AttestRequest
		code api.Code
	}{
		"empty":      {api.AttestRequest{}, api.CodeBadRequest},
		"oversized":  {api.AttestRequest{Quote: make([]byte, api.MaxQuote+1)}, api.CodeTooLarge},
		"constraint": {api.AttestRequest{Quote: []byte{1}, Constraint: "C:1"}, api.CodeBadRequest},
	} {
		if _, err := w.service.Attest(t.Context(), c.req); !errors.Is(err, &api.Problem{Code: c.code}) {
			t.Errorf("%s: got %v, want %v", name, err, c.code)
		}
	}
}

// Verify, which the TLS handshake calls, checks evidence as a key release does, but writes nothing to the log.
func TestVerifyWritesNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	v, err := w.service.Verify(t.Context(), ev)
	if err != nil || v.Claims().TCB.Status != attest.StatusUpToDate {
		t.Fatalf("verify genuine evidence: got %+v, %v; want status UpToDate", v, err)
	}
	ev.Binding[0]++
	if v, err := w.service.Verify(t.Context(), ev); !errors.Is(err, &api.Problem{Code: api.CodeEvidenceRefused}) || v != nil {
		t.Errorf("another channel: got %v, want CodeEvidenceRefused and no result", err)
	}
	if len(w.store.kinds) != 0 {
		t.Errorf("wrote %v, want no log entries", w.store.kinds)
	}
}
