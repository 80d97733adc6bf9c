package functions

import (
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

// oneAtOnce deploys a project whose caller may have one call in flight. It returns the host that counts that caller's calls, and the other one.
func oneAtOnce(t *testing.T) (s *site, client func(host int) *Client, counts, other int) {
	s = newSite(t, 2)
	time.Sleep(2 * pulse) // until they know each other
	key := make([]byte, CallerKeySize)
	s.deploys("p", "v1", Settings{Callers: []Caller{{Name: "a", Key: HashCallerKey(key), AtOnce: 1}}})
	if s.host0().common.counts(useOf(s.project("p"), HashCallerKey(key))) != nil {
		counts = 1
	}
	return s, func(host int) *Client {
		c := s.at(host, "p", "v1")
		c.Target.Key = key
		return c
	}, counts, 1 - counts
}

// The calls of a host that has died keep their caller out no longer than it takes to notice that.
func TestCallsEndWithTheirHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, client, counts, other := oneAtOnce(t)
		c := client(other)
		go func() { _, _ = c.Call(t.Context(), "sleep", args()) }()
		s.entered()
		defer s.resume()
		refused(t, client(counts), CodeRate, "echo")
		s.kill(other)
		time.Sleep((missedGone + 2) * pulse)
		call(t, client(counts), "echo")
	})
}

// A call whose beginning was counted ends in that count, also if the answer was lost.
func TestCallsEndAfterALostAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, client, counts, other := oneAtOnce(t)
		h := s.hosts[other].host
		network, lost := h.toPeers.Transport, false
		h.toPeers.Transport = transport(func(r *http.Request) (*http.Response, error) {
			resp, err := network.RoundTrip(r)
			if !lost {
				lost = true
				return nil, errors.New("connection reset")
			}
			return resp, err
		})
		call(t, client(other), "echo")
		synctest.Wait()
		call(t, client(counts), "echo")
	})
}
