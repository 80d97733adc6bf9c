package kdsd

import (
	"fmt"
	"testing"

	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

func TestEachDecisionOfAGenesisIsCompared(t *testing.T) {
	t.Parallel()
	low, high, joinKey, constraint := api.ID{1}, api.ID{2}, api.ID{3}, simworld.NodeImage.Constraint()
	g, err := config.Parse[Genesis](fmt.Appendf(nil, "name: production\nnode_policy: [%q]\nopen_slots: 2\nmoves: {by: %q, allow: 20}\n"+
		"operators: {threshold: 2, keys: [%q, %q], recipients: [high, low]}\n", constraint, joinKey, high, low))
	if err != nil {
		t.Fatal(err)
	}
	for i, c := range []struct {
		want   string
		change func(*node.Statement, *api.Manifest)
	}{
		{"", func(*node.Statement, *api.Manifest) {}},
		{"name", func(_ *node.Statement, m *api.Manifest) { m.Name = "staging" }},
		{"node_policy", func(_ *node.Statement, m *api.Manifest) { m.NodePolicy = append(m.NodePolicy, "another") }},
		{"operators", func(_ *node.Statement, m *api.Manifest) { m.Operators.Threshold = 1 }},
		{"operators", func(_ *node.Statement, m *api.Manifest) { m.Operators.Keys[1] = joinKey[:] }},
		{"operators.recipients", func(s *node.Statement, _ *api.Manifest) { s.Recipients = []string{"high", "low"} }},
		{"operators.recipients", func(s *node.Statement, _ *api.Manifest) { s.Recipients = nil }},
		{"open_slots", func(_ *node.Statement, m *api.Manifest) { m.OpenSlots++ }},
		{"moves", func(s *node.Statement, _ *api.Manifest) { s.Moves.Key = low }},
		{"moves", func(s *node.Statement, _ *api.Manifest) { s.Moves = nil }},
	} {
		st := &node.Statement{Recipients: []string{"low", "high"}, Moves: &api.MovesAllowance{Key: joinKey, Allow: 20}}
		m := &api.Manifest{Name: "production", NodePolicy: []string{constraint}, OpenSlots: 2, Operators: api.Operators{Threshold: 2, Keys: [][]byte{low[:], high[:]}}}
		c.change(st, m)
		if g.FirstDifference(st, m) != c.want {
			t.Errorf("case %d: got %q, want %q", i, g.FirstDifference(st, m), c.want)
		}
	}
}
