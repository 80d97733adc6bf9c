package node

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/policy"
)

// auditedPolicy creates a policy, and returns a request for one of its keys and a request for its trail.
func (s *site) auditedPolicy() (api.KeyRequest, api.AuditRequest) {
	id := s.createPolicies(s.awaitLeader(), 1)[0]
	st := govern.Statement{Claviger: govern.Label, Kind: govern.ReadAudit, Cluster: s.pins.ClusterID, Epoch: 1, Policy: id, Name: "acme/app-0"}
	st.Expires = s.now().UTC().AddDate(0, 0, 7).Format(time.DateOnly)
	text, err := st.Marshal()
	if err != nil {
		s.t.Fatal(err)
	}
	return api.KeyRequest{Constraint: policy.Governed(id).String(), Name: "db", Purpose: "aes-256", Newest: true},
		api.AuditRequest{Statement: string(text), Signature: governtest.New(1).Sign(govern.Namespace, text), Policy: id}
}

// refusalsOfThree returns the answers of the slots a, b and c.
func refusalsOfThree(t *testing.T, c *client.Client, grant api.AuditRequest) []client.NodeRefusals {
	t.Helper()
	nodes, err := c.Refusals(t.Context(), grant)
	if err != nil || len(nodes) != 3 {
		t.Fatalf("Refusals = %+v, %v, want the answers of 3 nodes", nodes, err)
	}
	return nodes
}

// The host obtains a key from a node, and then restarts the node. The audit trail keeps the key release, and a reader can tell
// that the node's list of refusals was reset.
func TestRestartHidesNoRelease(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b", "c")
		request, grant := s.auditedPolicy()
		victim := s.nodeInSlot("c")
		_, reply, err := s.newAppClient(victim.APIAddr()).Key(t.Context(), request)
		if err != nil {
			t.Fatal(err)
		}
		_, _, err = s.clientOf(s.launchEnclave("machine-other", sim.App("other")), victim.APIAddr()).Key(t.Context(), request)
		if !errors.Is(err, &api.Problem{Code: api.CodePolicyDenied}) {
			t.Fatalf("key request of another app: %v, want api.CodePolicyDenied", err)
		}
		reader := s.newAppClient(s.nodeInSlot("a").APIAddr())
		before := refusalsOfThree(t, reader, grant)[2]
		if len(before.Rows) != 1 {
			t.Fatalf("refusals of node c = %+v, want one", before)
		}

		victim.stop()
		<-victim.done
		if nodes := refusalsOfThree(t, reader, grant); nodes[0].Err != nil || nodes[2].Err == nil {
			t.Errorf("while c is down: %+v, want an error for c and none for a", nodes)
		}
		restarted := s.restartNode(victim, nodeImage)
		if now := refusalsOfThree(t, reader, grant)[2]; now.Err != nil || now.Server == before.Server || len(now.Rows) > 0 {
			t.Errorf("after the restart: %+v, want a new server id without refusals", now)
		}
		page, err := s.newAppClient(restarted.APIAddr()).Audit(t.Context(), grant)
		if err != nil || len(page.Lines) != 1 || !bytes.Equal(page.Lines[0].Record, reply.Receipt.Record) {
			t.Errorf("audit trail after the restart = %+v, %v, want the one key release", page, err)
		}
	})
}
