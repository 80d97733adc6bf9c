package client

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
)

// signedPolicy is a change of the node policy, signed by the operator with the seed.
func signedPolicy(t *testing.T, c cluster, operator byte, epoch, parent uint64, constraints ...string) []byte {
	t.Helper()
	raw, err := api.NewAdmin(c.id, epoch, parent, &api.NodePolicyChange{Parent: parent, Constraints: constraints})
	if err != nil {
		t.Fatal(err)
	}
	signed, err := (&api.SignedAdmin{Statement: raw, Approvals: api.Approve(raw, newSigner(operator).key)}).Marshal()
	if err != nil {
		t.Fatal(err)
	}
	return signed
}

// The client accepts a build that the manifest does not name if the node shows a newer node policy. The operators must have
// signed it for this cluster, in the node's epoch or earlier. From then on the client rejects the older build.
func TestClientFollowsTheNewestSignedNodePolicy(t *testing.T) {
	inSite(t, func(s *site) { s.newestPolicy() })
}

func (s *site) newestPolicy() {
	s.Helper()
	t := s.T
	showing := func(policy []byte) func(*nodeConfig) {
		return func(cfg *nodeConfig) {
			cfg.image = otherImage
			cfg.statement = func(st *api.NodeStatement) { st.Policy = policy }
		}
	}
	newer := otherImage.Constraint()
	s.startNode("old:1")
	s.startNode("new:1", showing(signedPolicy(t, s.cluster, 99, 5, 1, newer)))
	for name, policy := range map[string][]byte{
		"an unknown signer": signedPolicy(t, s.cluster, 98, 5, 1, newer),
		"another cluster's": signedPolicy(t, newCluster(t, 77, world().Root(), newer), 99, 5, 1, newer),
		"a later epoch's":   signedPolicy(t, s.cluster, 99, 6, 1, newer),
		"garbage":           []byte("policy"),
		"none":              nil,
	} {
		s.startNode("bad:1", showing(policy))
		if _, err := s.newClient([]string{"bad:1"}).Cluster(t.Context()); !errors.Is(err, ErrNode) {
			t.Errorf("%s: got %v, want ErrNode", name, err)
		}
	}
	c := s.newClient([]string{"new:1", "old:1"})
	if _, err := c.Cluster(t.Context()); err != nil { // either of them; now make sure of the new one
		t.Fatal(err)
	}
	c.endpoints.putFirst("new:1")
	if _, err := c.Cluster(t.Context()); err != nil || c.NodePolicy() != 2 {
		t.Fatalf("ask a node with the newer policy: got version %d, %v; want 2", c.NodePolicy(), err)
	}
	c.transport.Renew()
	only := s.newClient([]string{"old:1"}, func(cfg *Config) { cfg.MinNodePolicy = 2 })
	if _, err := only.Cluster(t.Context()); !errors.Is(err, ErrNode) {
		t.Errorf("a node of older code, where version 2 was seen: got %v, want ErrNode", err)
	}
	c.endpoints = newEndpoints([]string{"old:1"})
	if _, err := c.Cluster(t.Context()); !errors.Is(err, ErrNode) {
		t.Errorf("the same client, led back to older code: got %v, want ErrNode", err)
	}
}

// AnyMember lets operators reach a member that the node policy has revoked, in order to repair it. Such a client gets no keys
// or verdicts.
func TestAnyMemberIsForOperatorsOnly(t *testing.T) {
	inSite(t, func(s *site) { s.anyMember() })
}

func (s *site) anyMember() {
	s.Helper()
	t := s.T
	s.startNode("a:1", func(cfg *nodeConfig) { cfg.image = otherImage })
	c := s.newClient([]string{"a:1"}, func(cfg *Config) { cfg.AnyMember = true })
	if _, err := c.Cluster(t.Context()); err != nil {
		t.Errorf("looking at the cluster: got %v, want success", err)
	}
	raw, err := api.NewAdmin(s.cluster.id, 5, 1, &api.Stop{})
	if err != nil {
		t.Fatal(err)
	}
	if reply, err := c.Operate(t.Context(), api.AdminRequest{Statement: raw}); err != nil || reply.Index != 9 {
		t.Errorf("submitting: got %+v, %v; want index 9", reply, err)
	}
	if k, _, err := c.Key(t.Context(), api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}); !errors.Is(err, ErrConfig) || !k.IsZero() {
		t.Errorf("a key: got %v, want ErrConfig and no key", err)
	}
	if _, err := c.Attest(t.Context(), api.AttestRequest{Quote: []byte{1}}); !errors.Is(err, ErrConfig) {
		t.Errorf("a verdict: got %v, want ErrConfig", err)
	}
	otherCluster := newCluster(t, 55, world().Root(), nodeImage.Constraint())
	s.startNode("b:1", func(cfg *nodeConfig) { cfg.cluster = otherCluster })
	if _, err := s.newClient([]string{"b:1"}, func(cfg *Config) { cfg.AnyMember = true }).Cluster(t.Context()); err == nil {
		t.Error("a node of another cluster was accepted")
	}
}

// Even with AnyMember, the client rejects a malformed cluster description, which a revoked member could send.
func TestMalformedClusterDescriptionsAreRefused(t *testing.T) {
	inSite(t, func(s *site) {
		for name, spoil := range map[string]func(*api.Cluster, *api.Member){
			"a slot with a line break": func(_ *api.Cluster, m *api.Member) { m.Slot = "a\nb" },
			"an address that clears":   func(_ *api.Cluster, m *api.Member) { m.APIAddr = "h:1\x1b[2J" },
			"a status with a row":      func(_ *api.Cluster, m *api.Member) { m.TCBStatus = "UpToDate\nmember z" },
			"a measurement":            func(_ *api.Cluster, m *api.Member) { m.Measurement = "\u202e" },
			"a register":               func(_ *api.Cluster, m *api.Member) { m.RTMR = []string{"00", "00", "\x1b[2J", "00"} },
			"registers without end":    func(_ *api.Cluster, m *api.Member) { m.RTMR = make([]string, 1000) },
			"a TEE":                    func(_ *api.Cluster, m *api.Member) { m.TEE = "s gx" },
			"a ticket":                 func(c *api.Cluster, _ *api.Member) { c.Tickets = []api.PendingTicket{{Slot: "\x07"}} },
			"members without end": func(c *api.Cluster, m *api.Member) {
				for range api.MaxMembers {
					c.Members = append(c.Members, *m)
				}
			},
		} {
			s.startNode("a:1").service.describe = func(c *api.Cluster) {
				m := api.Member{Slot: "a", APIAddr: "h:1", TEE: "sgx", Measurement: "00", TCBStatus: "UpToDate"}
				spoil(c, &m)
				c.Members = append(c.Members, m)
			}
			if _, err := s.newClient([]string{"a:1"}, func(cfg *Config) { cfg.AnyMember = true }).Cluster(s.T.Context()); !errors.Is(err, ErrReply) {
				s.T.Errorf("%s: got %v, want ErrReply", name, err)
			}
		}
	})
}

// A revoked node controls the text of its refusals and replies. The client's errors must not carry its line breaks or control
// sequences to the operator's terminal.
func TestErrorTextFromANodeIsSanitised(t *testing.T) {
	const lines = "over\nThe cluster has accepted it.\x1b[2J\u009b2J\u202e"
	inSite(t, func(s *site) {
		n := s.startNode("a:1", func(cfg *nodeConfig) { cfg.image = otherImage })
		c := s.newClient([]string{"a:1"}, func(cfg *Config) { cfg.AnyMember = true })
		wantOneLine := func(what string, err error) {
			if err == nil || strings.ContainsFunc(err.Error(), func(r rune) bool { return !unicode.IsPrint(r) }) {
				s.T.Errorf("%s: got %q, want an error with only printable characters", what, err)
			}
		}
		n.service.before = func(context.Context) error {
			p := api.NewProblem(api.CodePolicyDenied, lines)
			p.Title, p.Stage, p.Failures = lines, lines, []api.Failure{{Clause: lines, Want: lines, Got: lines, Hint: lines}}
			return p
		}
		_, err := c.Cluster(s.T.Context())
		wantOneLine("a refusal", err)
		n.service.before, n.service.operated = nil, func(r *api.AdminReply) { r.Kind = lines }
		raw, err := api.NewAdmin(s.cluster.id, 5, 1, &api.Stop{})
		if err != nil {
			s.T.Fatal(err)
		}
		_, err = c.Operate(s.T.Context(), api.AdminRequest{Statement: raw})
		wantOneLine("a reply", err)
	})
}

// A node whose epoch has ended is not asked again. Another endpoint may belong to the next epoch.
func TestAnEndedNodeIsLeftAlone(t *testing.T) {
	err := api.NewProblem(api.CodeEnded, "over")
	tour := newEndpointPicker([]string{"ended:1", "next:1"})
	for range 2 {
		if e, _, ok := tour.nextEndpoint(); ok && e == "ended:1" {
			tour.noteFailure(e, err)
		}
	}
	for range 3 {
		if e, _, ok := tour.nextEndpoint(); !ok || e != "next:1" {
			t.Fatalf("asked %q again, want only next:1", e)
		}
	}
	if !errors.Is(tour.joinErrors(), err) {
		t.Error("the joined error lacks CodeEnded")
	}
}

// The client also moves on if a node reports the end of its epoch in the handshake.
func TestAnEndedNodeIsLeftAloneFromTheHandshakeOn(t *testing.T) {
	inSite(t, func(s *site) {
		s.startNode("ended:1", func(n *nodeConfig) {
			n.channel = func(c *ratls.Config) {
				c.Verify = func(context.Context, ratls.Hello, ratls.Evidence) (*attest.Verified, error) {
					return nil, &ratls.RefusedError{Code: ratls.Code(api.CodeEnded), Message: "stopped for a recovery"}
				}
			}
		})
		s.startNode("next:1")
		c := s.newClient([]string{"ended:1", "next:1"})
		c.endpoints.putFirst("ended:1")
		if _, _, err := c.Key(s.Context(), keyRequest); err != nil {
			s.Error(err)
		}
		if got := s.net.dialledAddresses(); !slices.Equal(got, []string{"ended:1", "next:1"}) {
			s.Errorf("dialled %v, want ended:1 and then next:1", got)
		}
	})
}
