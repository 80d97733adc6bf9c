package client

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/refusal"
)

// startRefusingNodes starts three nodes that refuse all handshakes with a code, until accept is called.
func startRefusingNodes(s *site, code ratls.Code) (accept func()) {
	var accepting atomic.Bool
	startNodesThatJudgeWith(s, func() error {
		if accepting.Load() {
			return nil
		}
		return &ratls.RefusedError{Code: code, Message: "not now"}
	})
	return func() { accepting.Store(true) }
}

// reachLongestBackoff repeats refused calls until the longest backoff has just begun.
func reachLongestBackoff(s *site, c *Client) {
	for range 8 {
		if _, err := s.keyWithin(c, time.Minute); refusal.KindOf(err) != refusal.Unproved {
			s.Fatalf("ask refusing nodes: got %v, want a refusal of kind Unproved", err)
		}
	}
}

func TestOnlyAShortCallGetsARememberedRefusal(t *testing.T) {
	inSite(t, func(s *site) {
		accept := startRefusingNodes(s, ratls.CodeEvidence)
		c := s.newClient(threeNodes[:2], noMembers)
		reachLongestBackoff(s, c)
		accept()
		if took, err := s.keyWithin(c, agentPollTimeout); !errors.As(err, new(*ratls.RefusedError)) || took > 0 {
			s.Errorf("a poll: got %v after %v, want the remembered refusal at once", err, took)
		}
		if took, err := s.keyWithin(c, 29*time.Second); err != nil {
			s.Errorf("a long call: %v after %v", err, took)
		}
		if !c.backoff.end().IsZero() {
			s.Error("a successful handshake has not ended the backoff")
		}
	})
}

func TestChangedEvidenceIsShownAtOnce(t *testing.T) {
	for name, spoil := range map[string]func(*ratls.Evidence){
		"quote":      func(ev *ratls.Evidence) { ev.Quote = ev.Quote[:100] },
		"collateral": func(ev *ratls.Evidence) { ev.Collateral = nil },
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				s.startNode("a:1")
				c := s.newClient([]string{"a:1"}, noMembers)
				var repaired atomic.Bool
				c.boot.Complete = func(_ context.Context, ev ratls.Evidence) (ratls.Evidence, error) {
					if !repaired.Load() {
						spoil(&ev)
					}
					return ev, nil
				}
				reachLongestBackoff(s, c)
				repaired.Store(true)
				if took, err := s.keyWithin(c, time.Second); err != nil || took > 0 {
					s.Errorf("ask with repaired evidence: got %v after %v, want a key at once", err, took)
				}
			})
		})
	}
}

func TestOutageStartsNoBackoff(t *testing.T) {
	for name, c := range map[string]struct {
		code      ratls.Code
		endpoints []string
	}{
		"no quorum":          {"no_quorum", []string{"a:1"}},
		"a minority refuses": {ratls.CodeEvidence, []string{"a:1", "away:1", "away:2"}},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				accept := startRefusingNodes(s, c.code)
				client := s.newClient(c.endpoints, noMembers)
				for range 5 {
					if _, err := s.keyWithin(client, 100*time.Millisecond); !errors.Is(err, context.DeadlineExceeded) {
						s.Fatalf("ask during the outage: got %v, want DeadlineExceeded", err)
					}
				}
				accept()
				if took, err := s.keyWithin(client, time.Second); err != nil || took > 0 {
					s.Errorf("ask after the outage: got %v after %v, want a key at once", err, took)
				}
			})
		})
	}
}

func TestHandshakeWithAFrozenNodeCostsASecondAndIsCancelled(t *testing.T) {
	inSite(t, func(s *site) {
		frozen := s.net.listen("a:1")
		closedAt := make(chan time.Time)
		go func() {
			drainConn(<-frozen.conns)
			closedAt <- time.Now()
		}()
		s.startNode("b:1")
		if took, err := s.keyWithin(s.newClient(threeNodes[:2], noMembers), time.Minute); err != nil || took != firstHedgeDelay {
			s.Errorf("ask beside a frozen node: got %v after %v, want a key after %v", err, took, firstHedgeDelay)
		}
		answeredAt := time.Now()
		if late := (<-closedAt).Sub(answeredAt); late > 0 {
			s.Errorf("the handshake went on for %v", late)
		}
	})
}

func TestClientsRenewChannelsAtDifferentTimes(t *testing.T) {
	inSite(t, func(s *site) {
		first := s.newClient(threeNodes).poolLifetime
		second := s.newClient(threeNodes).poolLifetime
		inRange := min(first, second) >= 12*time.Minute && max(first, second) <= 15*time.Minute
		if first == second || !inRange {
			s.Errorf("two clients renew after %v and %v, want different times from 12 to 15 minutes", first, second)
		}
	})
}
