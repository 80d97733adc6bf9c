package node

import (
	"errors"
	"slices"
	"testing"
)

// A node remembers its peers on disk, so it can rejoin after the only node in its configured join list has gone.
func TestJoinByKnownPeers(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		a := s.startNodes("a")[0]
		cfg := s.nodeConfig("b", s.launchEnclave("machine-b", nodeImage))
		b := s.runNewNode(cfg)
		s.awaitReady(b)
		s.startNodes("c", "d", "e")
		waitUntil(t, "b remembers four peers", func() bool { return len(cfg.peerBook(cfg.ClusterID).Load()) == 4 })
		if !slices.Equal(cfg.Join, []string{a.PeerAddr()}) {
			t.Fatalf("b joins by %v, want only the address of a", cfg.Join)
		}
		a.Close()
		b.Close()
		cfg.TEE = s.launchEnclave("machine-b", nodeImage)
		s.awaitReady(s.runNewNode(cfg))
	})
}

// An unreachable remembered peer does not keep a node retrying after the cluster has finally refused it.
func TestKnownPeersDoNotHideARefusal(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a")
		other := nodeImage
		other.Name += "-with-a-leak"
		cfg := s.nodeConfig("b", s.launchEnclave("machine-b", other))
		if err := cfg.peerBook(cfg.ClusterID).Save([]string{s.reserveAddress()}); err != nil {
			t.Fatal(err)
		}
		if err := s.runRefusedNode(cfg); !memberAnswered(err) && !errors.Is(err, ErrNodePolicy) {
			t.Errorf("the node ended with %v, want the member's refusal", err)
		}
	})
}
