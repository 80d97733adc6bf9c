package node

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// A new voter finds its API port still in use, and must wait for it. If it exited, the only other voter would have no quorum to admit it
// again.
func TestNewVoterWaitsForItsAPIPort(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a")
		cfg := s.nodeConfig("b", s.launchEnclave("machine-b", nodeImage))
		setupEndpoint, err := s.memory.Listen(cfg.APIListen)
		if err != nil {
			t.Fatal(err)
		}
		cfg.APIAdvertise = cfg.APIListen
		cfg.BeforeAPI = func() error {
			time.AfterFunc(time.Second, func() { setupEndpoint.Close() })
			return nil
		}
		s.awaitReady(s.runNewNode(cfg))
		s.startNodes("c") // needs the vote of b
	})
}

func TestNodeThatWaitsForItsAPIPortEndsWhenRemoved(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b")
		operators := s.newAppClient(s.apiEndpoints()...)
		cfg := s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))
		otherProgram, err := s.memory.Listen(cfg.APIListen)
		if err != nil {
			t.Fatal(err)
		}
		defer otherProgram.Close()
		votes := make(chan struct{})
		cfg.APIAdvertise = cfg.APIListen
		cfg.BeforeAPI = func() error {
			close(votes)
			return nil
		}
		n := s.runNewNode(cfg)
		<-votes

		s.mustOperate(operators, &api.RemoveSlot{Slot: "c"})
		waitUntil(t, "the end of the removed node", func() bool { return isClosed(n.life.finished) })
		if cause := context.Cause(n.life.ctx); !errors.Is(cause, ErrRemoved) {
			t.Errorf("the node has ended with %v, want ErrRemoved", cause)
		}
	})
}
