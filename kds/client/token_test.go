package client

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ear"
	"github.com/claviger/claviger/kds/api"
)

var ourNonce = api.Nonce("a nonce of ours")

var ourConstraint = appImage.Recommended()

// A token is fetched once over an attested channel and checked later by somebody who has only the pinned cluster.
func TestTokenIsVerifiedOffline(t *testing.T) {
	inSite(t, func(s *site) {
		n := s.startNode("a:1")
		c := s.newClient([]string{"a:1"}, func(cfg *Config) { cfg.Attest = nil })
		bound := api.ReportData{7}
		req := api.AttestRequest{Quote: []byte{1}, Nonce: ourNonce, Constraint: ourConstraint, ReportData: &bound}
		verdict, err := c.Attest(s.Context(), req)
		if err != nil {
			s.Fatal(err)
		}
		v, err := c.TokenVerifier(s.Context())
		if err != nil {
			s.Fatal(err)
		}
		n.stop()
		c.Close()
		r, err := v.Verify(verdict.Token, instant, Expect{Nonce: ourNonce, Constraint: " SEC:STALE " + strings.TrimSuffix(ourConstraint, " SEC:STALE"), ReportData: &bound, MinEpoch: 5})
		if err != nil || r.Appraisal.Status != ear.Affirming || r.Evidence.ReportData != bound {
			s.Errorf("verify offline: got %+v %v, want an affirming result with the report data", r, err)
		}
		if _, err := c.TokenVerifier(s.Context()); !errors.Is(err, ErrClosed) {
			s.Errorf("closed: got %v, want ErrClosed", err)
		}
	})
}

// A token for another request, or from another cluster, is rejected both by Attest and by the offline verifier.
func TestWrongTokens(t *testing.T) {
	bound := api.ReportData{7}
	request := api.AttestRequest{Quote: []byte{1}, Nonce: ourNonce, Constraint: ourConstraint, ReportData: &bound}
	asked := func(change func(*api.AttestRequest)) func(*service) (string, error) {
		return func(s *service) (string, error) {
			req := request
			change(&req)
			return s.cluster.issueToken(req, s.epoch)
		}
	}
	for name, forged := range map[string]func(*service) (string, error){
		"another nonce":       asked(func(r *api.AttestRequest) { r.Nonce = api.Nonce("a nonce of others") }),
		"no nonce":            asked(func(r *api.AttestRequest) { r.Nonce = nil }),
		"another constraint":  asked(func(r *api.AttestRequest) { r.Constraint = otherImage.Constraint() }),
		"no constraint":       asked(func(r *api.AttestRequest) { r.Constraint = "" }),
		"another report data": asked(func(r *api.AttestRequest) { r.ReportData = &api.ReportData{8} }),
		"old epoch":           func(s *service) (string, error) { return s.cluster.issueToken(request, 4) },
		"another cluster": func(s *service) (string, error) {
			other := s.cluster
			other.identity = newSigner(66)
			return other.issueToken(request, s.epoch)
		},
		"another issuer": func(s *service) (string, error) {
			return s.cluster.issueToken(request, s.epoch, func(_ *attest.Claims, st *ear.Statement) { st.Issuer = "urn:claviger:cluster:00" })
		},
		"another root of trust": func(s *service) (string, error) {
			return s.cluster.issueToken(request, s.epoch, func(c *attest.Claims, _ *ear.Statement) { c.Root = attest.IntelRoot() })
		},
		"another instant": func(s *service) (string, error) {
			return s.cluster.issueToken(request, s.epoch, func(_ *attest.Claims, st *ear.Statement) {
				st.IssuedAt, st.Expires = st.IssuedAt.Add(time.Hour), st.Expires.Add(time.Hour)
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				n := s.startNode("a:1")
				token, err := forged(n.service)
				if err != nil {
					s.Fatal(err)
				}
				n.service.verdict = func(v *api.Verdict) { v.Token = token }
				if v, err := s.newClient([]string{"a:1"}).Attest(s.Context(), request); !errors.Is(err, ErrReply) || v.OK || v.Token != "" {
					s.Errorf("online: got %v, want ErrReply and no verdict", err)
				}
				v, err := NewTokenVerifier(s.id, s.manifest, s.identity.Public())
				if err != nil {
					s.Fatal(err)
				}
				r, err := v.Verify(token, instant, Expect{Nonce: ourNonce, Constraint: request.Constraint, ReportData: &bound, MinEpoch: 5})
				if err == nil || r != nil {
					s.Error("the offline verifier accepted the token")
				}
			})
		})
	}
}

// Forged evidence is refused before any policy is checked, so its token names no policy and still verifies as a refusal. A
// token that names another policy is rejected.
func TestRefusalBeforeAnyPolicy(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, world().Root(), nodeImage.Constraint())
	v, err := NewTokenVerifier(c.id, c.manifest, c.identity.Public())
	if err != nil {
		t.Fatal(err)
	}
	other, err := api.PolicyURN(otherImage.Constraint())
	if err != nil {
		t.Fatal(err)
	}
	for name, policies := range map[string][]string{"none": nil, "another": {other}} {
		a := ear.Reject(attest.StageSignature).Refused(ear.Refusal{Code: "evidence_refused", Stage: "signature", Detail: "not genuine"})
		a.PolicyIDs = policies
		token, err := ear.Issue(c.identity, ear.Statement{Issuer: api.ClusterURN(c.id), Verifier: ear.VerifierID{Developer: "d", Build: "b"},
			IssuedAt: instant, Expires: instant.Add(ear.DefaultLifetime), Nonce: ourNonce, Appraisal: a})
		if err != nil {
			t.Fatalf("policy %s: issue the token: %v", name, err)
		}
		r, err := v.Verify(token, instant, Expect{Nonce: ourNonce, Constraint: ourConstraint, AnyReportDataUnsafe: true})
		if !errors.Is(err, ErrToken) || r != nil {
			t.Errorf("policy %s: got %v, want ErrToken and no result", name, err)
		}
		if _, isRefusal := errors.AsType[*NotAffirmedError](err); isRefusal != (policies == nil) {
			t.Errorf("policy %s: got %v, want a NotAffirmedError: %t", name, err, policies == nil)
		}
	}
}

// Only a status on which the caller may rely gives a result.
func TestStatusDecidesAboutTheError(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, world().Root(), nodeImage.Constraint())
	v, err := NewTokenVerifier(c.id, c.manifest, c.identity.Public())
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		status                        attest.Status
		debug, allowWarning, accepted bool
	}{
		{status: attest.StatusUpToDate, accepted: true},
		{status: attest.StatusSWHardeningNeeded, accepted: true},
		{status: attest.StatusConfigurationAndSWHardeningNeeded},
		{status: attest.StatusOutOfDate},
		{status: attest.StatusOutOfDate, allowWarning: true, accepted: true},
		{status: attest.StatusSWHardeningNeeded, debug: true, allowWarning: true},
	} {
		token, err := c.issueToken(api.AttestRequest{Constraint: ourConstraint}, 5, func(claims *attest.Claims, _ *ear.Statement) {
			claims.TCB.Status = tc.status
			claims.Debug = tc.debug
		})
		if err != nil {
			t.Fatal(err)
		}
		r, err := v.Verify(token, instant, Expect{Constraint: ourConstraint, ReportData: &api.ReportData{}, AllowWarning: tc.allowWarning})
		if _, refused := errors.AsType[*NotAffirmedError](err); refused == tc.accepted || (r != nil) != tc.accepted {
			t.Errorf("%+v: got %v", tc, err)
		}
	}
}

// Nodes of 0.14.0 say "ok" to a debug enclave, although its result is contraindicated.
func TestContraindicatedVerdictIsNotOK(t *testing.T) {
	inSite(t, func(s *site) {
		n := s.startNode("a:1")
		req := api.AttestRequest{Quote: []byte{1}}
		var statement *ear.Statement
		_, err := n.service.cluster.issueToken(req, n.service.epoch, func(claims *attest.Claims, st *ear.Statement) {
			claims.Debug = true
			statement = st
		})
		if err != nil {
			s.Fatal(err)
		}
		statement.Appraisal.Verdict.OK = true
		token, err := ear.Issue(s.identity, *statement)
		if err != nil {
			s.Fatal(err)
		}
		n.service.verdict = func(v *api.Verdict) { v.Token = token }
		if v, err := s.newClient([]string{"a:1"}).Attest(s.Context(), req); err != nil || v.OK || v.Code != api.CodePolicyDenied {
			s.Errorf("got ok %t, code %q and %v, want a denial", v.OK, v.Code, err)
		}
	})
}

func TestTokenVerifierDenies(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, world().Root(), nodeImage.Constraint())
	other := newCluster(t, 2, world().Root(), nodeImage.Constraint())
	v, err := NewTokenVerifier(c.id, c.manifest, c.identity.Public())
	if err != nil {
		t.Fatal(err)
	}
	for name, pinned := range map[string]cluster{
		"another id": {c.identity, c.manifest, other.id}, "another key": {other.identity, c.manifest, c.id}, "another manifest": {c.identity, other.manifest, c.id},
		"no manifest": {c.identity, nil, c.id}, "zero id": {c.identity, c.manifest, api.ID{}},
	} {
		if v, err := NewTokenVerifier(pinned.id, pinned.manifest, pinned.identity.Public()); !errors.Is(err, ErrConfig) || v != nil {
			t.Errorf("%s: got %v, want ErrConfig and no result", name, err)
		}
	}
	token, err := c.issueToken(api.AttestRequest{Nonce: ourNonce, Constraint: ourConstraint}, 5)
	if err != nil {
		t.Fatal(err)
	}
	zeros := &api.ReportData{}
	weak := appImage.Constraint()
	for name, tc := range map[string]struct {
		verifier *TokenVerifier
		want     Expect
		err      error
	}{
		"zero verifier":         {&TokenVerifier{}, Expect{ReportData: zeros, Nonce: ourNonce, Constraint: ourConstraint}, ear.ErrInput},
		"zero expectation":      {v, Expect{}, ErrConfig},
		"no constraint":         {v, Expect{ReportData: zeros, Nonce: ourNonce}, ErrConfig},
		"both constraints":      {v, Expect{ReportData: zeros, Nonce: ourNonce, Constraint: ourConstraint, AnyConstraintUnsafe: true}, ErrConfig},
		"both nonces":           {v, Expect{ReportData: zeros, Nonce: ourNonce, AnyNonceUnsafe: true, AnyConstraintUnsafe: true}, ErrConfig},
		"no nonce":              {v, Expect{ReportData: zeros, Constraint: ourConstraint}, ear.ErrNonce},
		"short nonce":           {v, Expect{ReportData: zeros, Nonce: ourNonce[:3], Constraint: ourConstraint}, ear.ErrInput},
		"another nonce":         {v, Expect{ReportData: zeros, Nonce: api.Nonce("another one"), Constraint: ourConstraint}, ear.ErrNonce},
		"another policy":        {v, Expect{ReportData: zeros, Nonce: ourNonce, Constraint: otherImage.Constraint()}, ErrToken},
		"other report data":     {v, Expect{Nonce: ourNonce, Constraint: ourConstraint, ReportData: &api.ReportData{1}}, ErrToken},
		"a later epoch":         {v, Expect{ReportData: zeros, Nonce: ourNonce, Constraint: ourConstraint, MinEpoch: 6}, ErrToken},
		"no report data":        {v, Expect{Nonce: ourNonce, Constraint: ourConstraint}, ErrConfig},
		"both report data":      {v, Expect{ReportData: zeros, AnyReportDataUnsafe: true, Nonce: ourNonce, Constraint: ourConstraint}, ErrConfig},
		"any report data":       {v, Expect{AnyReportDataUnsafe: true, Nonce: ourNonce, Constraint: ourConstraint}, nil},
		"a weak constraint":     {v, Expect{ReportData: zeros, Nonce: ourNonce, Constraint: weak}, ErrConfig},
		"as expected":           {v, Expect{ReportData: zeros, Nonce: ourNonce, Constraint: ourConstraint, MinEpoch: 5}, nil},
		"any nonce, constraint": {v, Expect{ReportData: zeros, AnyNonceUnsafe: true, AnyConstraintUnsafe: true}, nil},
	} {
		if r, err := tc.verifier.Verify(token, instant, tc.want); !errors.Is(err, tc.err) || (r == nil) != (tc.err != nil) {
			t.Errorf("%s: %v, want %v", name, err, tc.err)
		}
	}
	if r, err := v.Verify(token, instant, Expect{ReportData: zeros, Nonce: ourNonce, Constraint: "not one"}); err == nil || r != nil {
		t.Error("a malformed constraint was accepted")
	}
	if r, err := v.Verify(token, instant.Add(ear.DefaultLifetime), Expect{ReportData: zeros, Nonce: ourNonce, Constraint: ourConstraint}); !errors.Is(err, ear.ErrExpired) || r != nil {
		t.Errorf("expired: got %v, want ErrExpired and no result", err)
	}
	if set := v.KeySet(); len(set.Keys) != 1 || len(new(TokenVerifier).KeySet().Keys) != 0 {
		t.Errorf("KeySet: got %+v, want one key, and none from the zero verifier", set)
	}
}
