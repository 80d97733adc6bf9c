package client

import (
	"context"
	"errors"
	"net/http"
	"testing"

	"github.com/claviger/claviger/attest/ear"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/api/releasedtest"
)

var tokenRequest = api.AttestRequest{Quote: []byte{1}, Nonce: api.Nonce{0xfb, 0xff, 0xbf, 0xfb, 0xff, 0xbf, 0xfb, 0xff}, Constraint: keyRequest.Constraint}

// attestReleased requests a verdict and parses the reply and its token as the first release does.
func (c *Client) attestReleased(s *site, endpoint string) error {
	text, err := tokenRequest.Nonce.MarshalText()
	if err != nil {
		return err
	}
	var reply releasedtest.Verdict
	request := releasedtest.AttestRequest{Quote: tokenRequest.Quote, Nonce: string(text), Constraint: tokenRequest.Constraint}
	if err := c.askReleased(s, endpoint, "/v1/attest", request, &reply); err != nil {
		return err
	}
	return releasedtest.Token(reply.Token, s.identity.Public())
}

// In each combination of old and new clients and nodes, a client gets only a token that it can read, with the algorithm it
// asked for.
func TestTokenAlgorithms(t *testing.T) {
	inSite(t, func(s *site) {
		s.startNode("new:1")
		s.startNode("old:1", func(n *nodeConfig) { n.build = releasedtest.Node })
		for _, addr := range []string{"new:1", "old:1"} {
			c := s.newClient([]string{addr})
			if err := c.attestReleased(s, addr); err != nil {
				s.Errorf("a client of the first release at %s: got %v, want success", addr, err)
			}
			for _, alg := range []string{"", api.AlgEdDSA, api.AlgEd25519} {
				req := tokenRequest
				req.TokenAlg = alg
				v, err := c.Attest(s.Context(), req)
				if alg == api.AlgEd25519 && addr == "old:1" {
					if !errors.Is(err, ErrOutdated) || v.Token != "" {
						s.Errorf("an old node gives %s: got %v, want ErrOutdated and no token", alg, err)
					}
					continue
				}
				if err != nil {
					s.Errorf("%q at %s: got %v, want success", alg, addr, err)
					continue
				}
				if err := releasedtest.Token(v.Token, s.identity.Public()); (err == nil) != (alg != api.AlgEd25519) {
					s.Errorf("%q at %s: the first release says %v, want an error only for Ed25519", alg, addr, err)
				}
			}
		}
	})
}

// A refusal by a node that supports the request's revision is final. The client does not assume that the node was downgraded.
func TestRefusalByANodeOfTheSameRevision(t *testing.T) {
	inSite(t, func(s *site) {
		n := s.startNode("a:1")
		n.service.before = func(context.Context) error {
			return &api.Problem{Code: api.CodeBadRequest, Status: http.StatusBadRequest}
		}
		req := tokenRequest
		req.TokenAlg = api.AlgEd25519
		_, err := s.newClient([]string{"a:1"}).Attest(s.Context(), req)
		if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodeBadRequest {
			s.Errorf("got %v, want CodeBadRequest", err)
		}
	})
}

// The client rejects a token with another algorithm name than it requested, because the relying party may not support it.
func TestTokenOfAnotherAlgorithm(t *testing.T) {
	inSite(t, func(s *site) {
		n := s.startNode("a:1")
		for asked, given := range map[string]ear.Algorithm{api.AlgEdDSA: ear.Ed25519, api.AlgEd25519: ear.EdDSA} {
			req := tokenRequest
			req.TokenAlg = string(given)
			token, err := s.cluster.issueToken(req, 5)
			if err != nil {
				s.Fatal(err)
			}
			n.service.verdict = func(v *api.Verdict) { v.Token = token }
			req.TokenAlg = asked
			if v, err := s.newClient([]string{"a:1"}).Attest(s.Context(), req); !errors.Is(err, ErrReply) || v.Token != "" {
				s.Errorf("%s for %s: got %v, want ErrReply and no token", given, asked, err)
			}
		}
	})
}
