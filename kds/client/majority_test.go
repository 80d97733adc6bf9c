package client

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/kds/api"
)

var threeNodes = []string{"a:1", "b:1", "c:1"}

func (n *member) setRequestHook(before func(context.Context) error) {
	n.service.mu.Lock()
	defer n.service.mu.Unlock()
	n.service.before = before
}

// keyWithin asks for a key, beginning with the endpoint a:1.
func (s *site) keyWithin(c *Client, limit time.Duration) (time.Duration, error) {
	c.endpoints.putFirst("a:1")
	ctx, cancel := context.WithTimeout(s.Context(), limit)
	defer cancel()
	began := time.Now()
	_, _, err := c.Key(ctx, keyRequest)
	return time.Since(began), err
}

func newDenial(failures ...api.Failure) *api.Problem {
	p := api.NewProblem(api.CodePolicyDenied, "no")
	p.Failures = failures
	return p
}

func TestOneNodesRefusalEndsNothing(t *testing.T) {
	inRequest := func(p *api.Problem) func(*site, string) {
		return func(s *site, addr string) { s.startNode(addr).setRequestHook(func(context.Context) error { return p }) }
	}
	inHandshake := func(code ratls.Code) func(*site, string) {
		return func(s *site, addr string) {
			s.startNode(addr, func(n *nodeConfig) {
				n.channel = func(c *ratls.Config) {
					c.Verify = func(context.Context, ratls.Hello, ratls.Evidence) (*attest.Verified, error) {
						return nil, &ratls.RefusedError{Code: code, Message: "expired"}
					}
				}
			})
		}
	}
	for name, refusing := range map[string]func(*site, string){
		"evidence":      inRequest(api.NewProblem(api.CodeEvidenceRefused, "expired")),
		"EXPIRE":        inRequest(newDenial(api.Failure{Alternative: "allow 1: C:aa", Clause: "C"}, api.Failure{Alternative: "allow 2", Clause: "EXPIRE"})),
		"handshake":     inHandshake(ratls.CodeEvidence),
		"date of quote": inHandshake(ratls.CodeStale),
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				refusing(s, "a:1")
				c := s.newClient(threeNodes)
				if _, err := s.keyWithin(c, time.Minute); !errors.Is(err, context.DeadlineExceeded) || errors.As(err, new(*api.Problem)) || errors.As(err, new(*ratls.RefusedError)) {
					s.Errorf("one of three refuses, and two are away: got %v, want only DeadlineExceeded", err)
				}
				if _, err := s.keyWithin(s.newClient([]string{"a:1"}), time.Minute); !errors.As(err, new(*api.Problem)) {
					s.Errorf("the only known node refuses: got %v, want its refusal", err)
				}
				s.net.hosts["alias:1"] = s.net.hosts["a:1"]
				if _, err := s.keyWithin(s.newClient([]string{"a:1", "alias:1", "c:1"}), time.Minute); errors.As(err, new(*api.Problem)) {
					s.Errorf("one node refuses at two addresses: got %v, want no final refusal", err)
				}
				refusing(s, "b:1")
				if took, err := s.keyWithin(c, time.Minute); !errors.As(err, new(*api.Problem)) || took > 0 {
					s.Errorf("two of three refuse: got %v after %v, want the refusal at once", err, took)
				}
				s.startNode("d:1")
				c = s.newClient([]string{"a:1", "c:1", "d:1"})
				if _, err := s.keyWithin(c, time.Minute); err != nil {
					s.Errorf("one refuses, and one serves: %v", err)
				}
				if order := c.endpoints.orderForCall(); order[0] != "d:1" {
					s.Errorf("the next call asks %q, want d:1 first", order)
				}
			})
		})
	}
}

// A wrong clock cannot cause the denial of a build. So one node's denial is final, even if it also reports expired collateral.
func TestOneNodesDenialOfABuildIsFinal(t *testing.T) {
	inSite(t, func(s *site) {
		s.startNode("a:1").setRequestHook(func(context.Context) error {
			return newDenial(api.Failure{Alternative: "allow 1: C:aa", Clause: "C"}, api.Failure{Alternative: "allow 1", Clause: "EXPIRE"})
		})
		if took, err := s.keyWithin(s.newClient(threeNodes), time.Minute); !errors.Is(err, &api.Problem{Code: api.CodePolicyDenied}) || took > 0 {
			s.Errorf("ask as a denied build: got %v after %v, want CodePolicyDenied at once", err, took)
		}
	})
}

// The agent removes its files for old firmware, and keeps them for old collateral. So one node must not choose between the two.
func TestAMajorityAgreesOnTheKindOfRefusal(t *testing.T) {
	expired := api.NewProblem(api.CodeEvidenceRefused, "expired")
	oldFirmware := newDenial(api.Failure{Alternative: "allow 1", Clause: "tcb.accept"})
	for name, c := range map[string]struct {
		answers []*api.Problem // in the order of asking
		want    refusal.Kind
	}{
		"one node causes no verdict":    {[]*api.Problem{expired, oldFirmware, expired}, refusal.Unproved},
		"one node holds off no verdict": {[]*api.Problem{oldFirmware, expired, oldFirmware}, refusal.OldPlatform},
		"the only two nodes differ":     {[]*api.Problem{expired, oldFirmware}, refusal.Unproved},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				var asked atomic.Int64
				endpoints := threeNodes[:len(c.answers)]
				for _, addr := range endpoints {
					s.startNode(addr).setRequestHook(func(context.Context) error { return c.answers[asked.Add(1)-1] })
				}
				if _, err := s.keyWithin(s.newClient(endpoints), time.Minute); refusal.KindOf(err) != c.want {
					s.Errorf("kind %d, want %d: %v", refusal.KindOf(err), c.want, err)
				}
			})
		})
	}
}

func TestOneNodesFaultInAHandshakeEndsNoCall(t *testing.T) {
	inSite(t, func(s *site) {
		s.startNode("a:1", func(n *nodeConfig) {
			n.channel = func(c *ratls.Config) {
				c.Verify = func(context.Context, ratls.Hello, ratls.Evidence) (*attest.Verified, error) {
					return nil, &ratls.RefusedError{Code: ratls.Code(api.CodeInternal), Message: "the service failed"}
				}
			}
		})
		s.startNode("b:1")
		if _, err := s.keyWithin(s.newClient(threeNodes), time.Minute); err != nil {
			s.Error(err)
		}
	})
}
