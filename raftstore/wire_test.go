package raftstore

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"
)

func TestConfigurationWithAnUnknownSuffrageIsRefused(t *testing.T) {
	t.Parallel()
	voter, other := ServerID{1}, ServerID{2}
	for suffrage, want := range map[raft.ServerSuffrage]error{-1: ErrPeer, raft.Voter: nil, raft.Nonvoter: nil, raft.Nonvoter + 1: ErrPeer} {
		encoded := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{
			{ID: voter.raftID(), Address: raftAddress(voter, "a:1"), Suffrage: raft.Voter},
			{ID: other.raftID(), Address: raftAddress(other, "b:1"), Suffrage: suffrage},
		}})
		if _, err := decodeConfiguration(encoded); !errors.Is(err, want) {
			t.Errorf("suffrage %d: got %v, want %v", suffrage, err, want)
		}
	}
}
