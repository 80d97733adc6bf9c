package functions

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/site"
)

// oneAtOnce deploys a project whose caller may have one call in flight. It returns the host that counts that caller's calls, and the other one.
func oneAtOnce(t *testing.T) (s *testSite, client func(host int) *Client, counts, other int) {
	s = newSite(t, 2)
	time.Sleep(2 * site.Pulse) // until they know each other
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
		time.Sleep((site.MissedGone + 2) * site.Pulse)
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

// The network delivers questions between hosts again, or late. They neither use up a caller's calls nor keep it out.
func TestQuestionsAboutCallersCountOnce(t *testing.T) {
	for name, late := range map[string]bool{"again": false, "late": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, client, counts, other := oneAtOnce(t)
				s.deploys("p", "v1", Settings{Callers: []Caller{{Name: "a", Key: HashCallerKey(client(0).Target.Key), AtOnce: 1, PerMinute: 3}}})
				h := s.hosts[other].host
				network := h.toPeers.Transport
				var begin []byte // the first question
				h.toPeers.Transport = transport(func(r *http.Request) (*http.Response, error) {
					if begin != nil {
						return network.RoundTrip(r)
					}
					body, _ := r.GetBody()
					if begin, _ = io.ReadAll(body); late {
						return nil, errors.New("no answer")
					}
					return network.RoundTrip(r)
				})
				call(t, client(other), "echo")
				synctest.Wait()
				for _, after := range []time.Duration{0, 2 * usesKept} {
					time.Sleep(after)
					for range 3 {
						resp, err := network.RoundTrip(httptest.NewRequest(http.MethodPost, s.hosts[counts].cfg.Address+site.PeersPath, bytes.NewReader(begin)))
						if err != nil || resp.StatusCode != http.StatusOK {
							t.Fatalf("the question has not arrived: %v", err)
						}
					}
					call(t, client(counts), "echo")
					call(t, client(other), "echo")
				}
			})
		})
	}
}

func TestNumbersAreNewOnce(t *testing.T) {
	var heard numbers
	for i, step := range []struct {
		number uint64
		first  bool
	}{
		{3, true}, {1, true}, {3, false}, {1, false}, {numbersKept + 1, true}, {1, false}, {2, true}, {3, false}, {numbersKept + 3, true},
		{1 << 60, true}, {1<<60 - numbersKept + 1, true}, {1<<60 - numbersKept, false}, {5, false},
	} {
		if got := heard.first(step.number); got != step.first {
			t.Errorf("step %d: %d is new: %v", i, step.number, got)
		}
	}
}
