package functions

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	fnclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/site"
)

// newSiteWithCallerLimit deploys a project whose caller may have one call in flight. It returns the host that owns the project, and the other one.
func newSiteWithCallerLimit(t *testing.T, change ...func(*Config)) (s *testSite, client func(host int) *fnclient.Client, owner, other int) {
	s = newSite(t, 2, change...)
	time.Sleep(2 * site.Pulse) // until they know each other
	key := make([]byte, fnclient.CallerKeySize)
	s.deployNext("p", "v1", fnclient.Settings{Callers: []fnclient.Caller{{Name: "a", Key: fnclient.HashCallerKey(key), AtOnce: 1}}})
	owner = s.ownerIndex("p")
	return s, func(host int) *fnclient.Client {
		c := s.clientAt(host, "p", "v1")
		c.Target.Key = key
		return c
	}, owner, 1 - owner
}

// A call that was running on a crashed host no longer counts against its caller's AtOnce limit.
func TestCallsOfADeadHostDoNotCountAgainstCallerLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, client, owner, other := newSiteWithCallerLimit(t)
		c := client(owner)
		go func() { _, _ = c.Call(t.Context(), "sleep", args()) }()
		s.awaitPausedCall()
		defer s.resumeCall()
		expectRefusal(t, client(other), fnclient.CodeRate, "echo")
		s.killHost(owner)
		mustCall(t, client(other), "echo")
	})
}

// The owning host stops counting a relayed call when it ends, even if the reply is lost.
func TestCallWithLostReplyDoesNotCountAgainstCallerLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lost atomic.Bool
		_, client, owner, other := newSiteWithCallerLimit(t, func(c *Config) {
			network := c.Peers
			c.Peers = transport(func(r *http.Request) (*http.Response, error) {
				resp, err := network.RoundTrip(r)
				if strings.HasSuffix(r.URL.Path, "/echo") && !lost.Swap(true) {
					return nil, errors.New("connection reset")
				}
				return resp, err
			})
		})
		if _, err := client(other).Call(t.Context(), "echo", args()); !errors.Is(err, fnclient.ErrUnknown) {
			t.Errorf("the call whose answer is lost: %v, want ErrUnknown", err)
		}
		mustCall(t, client(owner), "echo")
		c := client(other)
		mustCall(t, c, "echo")
	})
}

// The network delivers each relayed call three times. The copies count against neither PerMinute nor AtOnce.
func TestRepeatedRelaysCountOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, client, _, other := newSiteWithCallerLimit(t, func(c *Config) {
			network := c.Peers
			c.Peers = transport(func(r *http.Request) (*http.Response, error) {
				if !strings.HasSuffix(r.URL.Path, "/echo") {
					return network.RoundTrip(r)
				}
				body := must(io.ReadAll(r.Body))
				send := func() (*http.Response, error) {
					again := r.Clone(r.Context())
					again.Body = io.NopCloser(bytes.NewReader(body))
					return network.RoundTrip(again)
				}
				defer send() // the two copies follow the original
				defer send()
				return send()
			})
		})
		c := client(other)
		s.deployNext("p", "v1", fnclient.Settings{Callers: []fnclient.Caller{{Name: "a", Key: fnclient.HashCallerKey(c.Target.Key), AtOnce: 1, PerMinute: 3}}})
		for range 3 {
			mustCall(t, c, "echo")
		}
		expectRefusal(t, c, fnclient.CodeRate, "echo")
	})
}
