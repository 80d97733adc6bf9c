package gate

import (
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

func TestLoneVoterWarnsOfEveryChangeAndRefusesNone(t *testing.T) {
	t.Parallel()
	cluster := api.Cluster{ClusterID: api.ID{1}, Epoch: 1}
	creation := &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: cluster.ClusterID, Document: exampleDocument()}
	signed := signStatement(t, creation, governtest.New(1))
	id := govern.Hash([]byte(signed.Statement))
	p := &api.Policy{ID: id, Name: "acme/orders", Epoch: 1, Last: id, Accepted: 1}
	p.Steps = []api.PolicyStep{{Number: 1, Statement: signed.Statement, Signatures: signed.Signatures}}
	h, err := history.New(&cluster, id, p, nil)
	if err != nil {
		t.Fatalf("read the history: %v", err)
	}
	open := func(h *history.History) *Gate {
		g, err := New(Facts{History: h, LoneVoter: "only node a votes"})
		if err != nil {
			t.Fatalf("open the gate: %v", err)
		}
		return g
	}
	deletion := &govern.SecretStatement{
		Claviger: govern.SecretLabel, Cluster: cluster.ClusterID, Epoch: 1, Policy: id, PolicyName: p.Name,
		Secret: "db", Version: 2, Expires: "2027-01-15", Delete: true,
	}

	for name, verdict := range map[string]*Verdict{
		"a policy": open(nil).Check(Request{Statement: creation}),
		"a secret": open(h).CheckSecret(deletion),
	} {
		if _, err := verdict.Clearance(); err != nil {
			t.Errorf("%s was refused: %v", name, err)
		}
		if len(verdict.Warnings.Only("lone_voter")) != 1 {
			t.Errorf("%s: warnings = %v, want lone_voter", name, verdict.Warnings)
		}
	}
	if unchanged := open(h).Check(Request{}); len(unchanged.Warnings) > 0 {
		t.Errorf("without a change: warnings = %v, want none", unchanged.Warnings)
	}
}
