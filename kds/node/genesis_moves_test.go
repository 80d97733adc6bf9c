package node

import (
	"context"
	"crypto/ed25519"
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
)

// A join key in the genesis statement is valid from the start. If the host changes or removes it, the operator's verification fails.
func TestGenesisWithAJoinKey(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	s.configureGenesis(&cfg)
	cfg.Genesis.Moves = &api.MovesAllowance{Key: api.ID{7}, Allow: 20}
	var got Statement
	approve := cfg.Genesis.Approve
	cfg.Genesis.Approve = func(ctx context.Context, st *Statement) ([]Approval, error) { got = *st; return approve(ctx, st) }
	firstNode := s.runNewNode(cfg)
	s.awaitReady(firstNode)
	if moves := firstNode.replica.view().Moves; moves.Key != (api.ID{7}) || moves.Left != 20 {
		t.Errorf("join key in force = %+v, want the genesis key with 20 moves", moves)
	}
	v, err := attest.NewVerifier(attest.Config{Root: s.world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	for _, moves := range []*api.MovesAllowance{nil, {Key: api.ID{8}, Allow: 20}, {Key: api.ID{7}, Allow: 100}} {
		forged := got
		forged.Moves = moves
		if _, err := Sign(&forged, v, time.Now(), s.operator); !errors.Is(err, ErrStatement) {
			t.Errorf("the host's %+v: %v, want ErrStatement", moves, err)
		}
	}
	// The operator signs the genesis and the join key separately, and the node requires both signatures.
	signed, err := Sign(&got, v, time.Now(), s.operator)
	if err != nil || len(signed) != 2 {
		t.Fatalf("%d signatures, %v, want 2", len(signed), err)
	}
	for _, half := range [][]Approval{signed[:1], signed[1:]} {
		if err := got.checkApprovals(cfg.Genesis.Operators, half); !errors.Is(err, ErrApproval) {
			t.Errorf("one of two signatures: %v, want ErrApproval", err)
		}
	}
	// Invalid settings: an empty one, a key without moves, and an operator's key as the join key.
	for _, moves := range []api.MovesAllowance{{}, {Key: api.ID{7}}, {Key: api.ID(s.operator.Public().(ed25519.PublicKey)), Allow: 1}} {
		g := *cfg.Genesis
		g.Moves = &moves
		if err := g.Check(s.world.Root()); !errors.Is(err, ErrConfig) {
			t.Errorf("%+v: %v, want ErrConfig", moves, err)
		}
	}
}
