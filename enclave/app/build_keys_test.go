package app

import (
	"testing"

	"github.com/claviger/claviger/kds/state"
)

func TestLevelWithOffersMatchesTheReplicatedState(t *testing.T) {
	if levelWithOffers != state.LevelDisabling {
		t.Errorf("levelWithOffers is %d, but approvers sign handovers from level %d", levelWithOffers, state.LevelDisabling)
	}
}
