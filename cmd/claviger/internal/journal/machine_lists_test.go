package journal

import (
	"slices"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func TestMachineListsFollowTheClustersHistory(t *testing.T) {
	cluster := api.ID{9}
	nodes := func(ids ...api.ID) *api.MachineLists { return &api.MachineLists{Nodes: ids} }
	both, one := nodes(api.ID{1}, api.ID{2}), nodes(api.ID{1})
	statement, err := api.NewAdmin(cluster, 1, 5, one)
	if err != nil {
		t.Fatal(err)
	}
	removal := Entry{Cluster: cluster, Epoch: 1, Operator: statement, Machines: both}
	laterEpoch := Entry{Cluster: cluster, Epoch: 2, Machines: both}
	for name, c := range map[string]struct {
		signed Signer
		want   []*api.MachineLists
	}{
		"the removal of a machine that others have added": {Signer{removal}, []*api.MachineLists{both, one}},
		"a recovery after the removal":                    {Signer{removal, laterEpoch}, []*api.MachineLists{both, one, both}},
		"a recovery that was given up before the removal": {Signer{laterEpoch, removal}, []*api.MachineLists{both, one}},
	} {
		got := c.signed.MachineLists(cluster)
		if !slices.EqualFunc(got, c.want, func(a api.MachineLists, b *api.MachineLists) bool { return a.Equal(b) }) {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
