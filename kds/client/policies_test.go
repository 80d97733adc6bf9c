package client

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// policyService is a service that answers policy requests with the replies that a test sets.
type policyService struct {
	*service
	done   api.StatementReply
	usage  api.Usage
	list   api.PolicyList
	policy api.Policy
}

func (p *policyService) Govern(context.Context, api.StatementRequest) (api.StatementReply, error) {
	return p.done, nil
}
func (p *policyService) Usage(context.Context, api.UsageRequest) (api.Usage, error) {
	return p.usage, nil
}
func (p *policyService) Policies(context.Context, api.ListRequest) (api.PolicyList, error) {
	return p.list, nil
}
func (p *policyService) Policy(context.Context, string) (api.Policy, error) { return p.policy, nil }

// newReadStatement returns the text of a read statement for a policy or a team.
func newReadStatement(t *testing.T, c cluster, policy api.ID, team string) string {
	t.Helper()
	s := govern.Statement{Claviger: govern.Label, Kind: govern.Read, Cluster: c.id, Epoch: 5, Policy: policy, Name: team, Expires: "2026-03-02"}
	text, err := s.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// The client accepts a reply only if it is consistent, and is about the requested policy, team and cluster.
func TestPolicyReplies(t *testing.T) {
	inSite(t, func(s *site) {
		p := &policyService{service: &service{cluster: s.cluster, epoch: 5}}
		s.startNode("a:1", s.withService(p))
		c, id, other := s.newClient([]string{"a:1"}), api.ID{7}, api.ID{8}
		judge := func(what string, good bool, err error) {
			if good && err != nil {
				s.Errorf("%s: got %v, want success", what, err)
			}
			if !good && !errors.Is(err, ErrReply) {
				s.Errorf("%s: got %v, want ErrReply", what, err)
			}
		}
		mine := s.cluster.id

		for what, tc := range map[string]struct {
			reply api.StatementReply
			good  bool
		}{
			"carried out": {api.StatementReply{ClusterID: mine, Policy: id, Done: true}, true}, "waits": {api.StatementReply{ClusterID: mine, Policy: id, Missing: 1}, true},
			"both": {api.StatementReply{ClusterID: mine, Policy: id, Done: true, Missing: 1}, false}, "neither": {api.StatementReply{ClusterID: mine, Policy: id}, false},
			"of no policy": {api.StatementReply{ClusterID: mine, Done: true}, false}, "another cluster's": {api.StatementReply{ClusterID: other, Policy: id, Done: true}, false},
		} {
			p.done = tc.reply
			got, err := c.Govern(s.Context(), api.StatementRequest{Statement: "s", Signatures: [][]byte{{1}}})
			judge("a statement, "+what, tc.good, err)
			if tc.good && got != tc.reply {
				s.Errorf("%s: got %+v, want %+v", what, got, tc.reply)
			}
		}

		byPolicy, byTeam := newReadStatement(s.T, s.cluster, id, "acme/orders"), newReadStatement(s.T, s.cluster, api.ID{}, "acme")
		for what, tc := range map[string]struct {
			reply api.Usage
			good  bool
		}{
			"asked for": {api.Usage{ClusterID: mine, Policy: id, More: 2}, true}, "of another policy": {api.Usage{ClusterID: mine, Policy: other}, false},
			"another cluster's": {api.Usage{ClusterID: other, Policy: id}, false},
		} {
			p.usage = tc.reply
			for _, req := range []api.UsageRequest{{Statement: byPolicy, Signature: []byte{1}}, {Statement: byTeam, Signature: []byte{1}, Policy: id}} {
				got, err := c.Usage(s.Context(), req)
				judge("a usage "+what, tc.good, err)
				if tc.good && got.More != 2 {
					s.Errorf("Usage: got %+v, want More = 2", got)
				}
			}
		}

		for what, tc := range map[string]struct {
			reply api.PolicyList
			good  bool
		}{
			"the last part": {api.PolicyList{ClusterID: mine, Team: "acme"}, true}, "a part": {api.PolicyList{ClusterID: mine, Team: "acme", After: "acme/c"}, true},
			"the same part again": {api.PolicyList{ClusterID: mine, Team: "acme", After: "acme/b"}, false}, "another team's": {api.PolicyList{ClusterID: mine, Team: "evil"}, false},
			"another cluster's": {api.PolicyList{ClusterID: other, Team: "acme"}, false},
		} {
			p.list = tc.reply
			got, err := c.Policies(s.Context(), api.ListRequest{Statement: byTeam, Signature: []byte{1}, After: "acme/b"})
			judge("a list, "+what, tc.good, err)
			if tc.good && got.After != tc.reply.After {
				s.Errorf("Policies: got %+v, want the cursor %q", got, tc.reply.After)
			}
		}
	})
}

// newCreatedPolicy returns a policy whose history has only its creation.
func newCreatedPolicy(t *testing.T, c cluster, name string) api.Policy {
	t.Helper()
	alice := governtest.New(1)
	s := govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: c.id, Document: &govern.Document{
		Policy: name, Allow: []govern.Alternative{{SGX: &govern.SGX{Enclave: strings.Repeat("07", 32)}}},
		Approvers: govern.Approvers{Threshold: 1, Keys: []string{alice.Text()}},
	}}
	text, err := s.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	id := api.ID(govern.Hash(text))
	return api.Policy{ClusterID: c.id, Epoch: 5, ID: id, Name: name, Last: id, Accepted: 1, Counter: 1, Steps: []api.PolicyStep{
		{Number: 1, Time: time.Unix(1_800_000_000, 0).UTC(), Statement: string(text), Signatures: governtest.Signatures(text, alice)},
	}}
}

// The client accepts only the requested policy, and only with a history that its approvers signed.
func TestPolicyByNameAndID(t *testing.T) {
	inSite(t, func(s *site) {
		p := &policyService{service: &service{cluster: s.cluster, epoch: 5}}
		s.startNode("a:1", s.withService(p))
		c, mine, other := s.newClient([]string{"a:1"}), newCreatedPolicy(s.T, s.cluster, "acme/orders"), newCreatedPolicy(s.T, s.cluster, "acme/other")
		foreign, changed := mine, mine
		foreign.ClusterID, changed.Accepted = api.ID{9}, 2
		for _, which := range []string{"acme/orders", mine.ID.String()} {
			for _, tc := range []struct {
				reply api.Policy
				good  bool
			}{{mine, true}, {other, false}, {foreign, false}, {changed, false}} {
				p.policy = tc.reply
				got, err := c.Policy(s.Context(), which)
				if (err == nil) != tc.good {
					s.Errorf("ask for %s, reply with %s of cluster %s: got %v, want accepted: %t", which, tc.reply.Name, tc.reply.ClusterID, err, tc.good)
				}
				if tc.good && got.ID != mine.ID {
					s.Errorf("ask for %s: policy ID = %s, want %s", which, got.ID, mine.ID)
				}
			}
		}
	})
}
