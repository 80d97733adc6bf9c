package cluster

import (
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// After a member of epoch 2 has named the leader, the client for that leader requires epoch 2 too. Otherwise a leader of the previous
// epoch, kept alive behind a partition, could decide which archives are pruned.
func TestLeaderClientRequiresTheObservedEpoch(t *testing.T) {
	t.Parallel()
	target := &connect.Target{File: &clusterfile.File{ClusterID: api.ID{1}}, Root: attest.IntelRoot()}
	member, err := client.New(client.Config{ClusterID: target.File.ClusterID, Endpoints: []string{"127.0.0.1:1"}, Root: target.Root, MinEpoch: 2})
	if err != nil {
		t.Fatal(err)
	}
	defer member.Close()
	leader, err := (&connect.View{Target: target, Client: member}).Ask(0, "127.0.0.1:2")
	if err != nil {
		t.Fatal(err)
	}
	defer leader.Close()
	if got := leader.Epoch(); got != 2 {
		t.Errorf("minimum epoch of the leader's client = %d, want 2", got)
	}
}
