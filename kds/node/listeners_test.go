package node

import (
	"testing"
	"time"
)

// If the second voter of a cluster exits, the first has no quorum to admit it again.
func TestNewVoterWaitsForItsAPIPort(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.start("a")
		cfg := s.config("b", s.launch("machine-b", nodeImage))
		setupEndpoint, err := s.memory.Listen(cfg.APIListen)
		if err != nil {
			t.Fatal(err)
		}
		cfg.APIAdvertise = cfg.APIListen
		cfg.BeforeAPI = func() error {
			time.AfterFunc(time.Second, func() { setupEndpoint.Close() })
			return nil
		}
		s.awaitReady(s.run(cfg))
		s.start("c") // needs the vote of b
	})
}
