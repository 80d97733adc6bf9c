package functions

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Who is not of the runtime can neither ask hosts nor answer them. Nor can the network use an answer twice.
func TestPeersAreTheRuntime(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	one, two := s.hosts[0].host, s.hosts[1].host
	session := two.session()
	fresh := func() []question {
		return []question{{Do: askUse, Session: session, Invocation: wire.NewInvocation()}}
	}
	var kept []byte
	network := one.toPeers.Transport
	answers := func(change func(*http.Response)) {
		one.toPeers.Transport = transport(func(r *http.Request) (*http.Response, error) {
			resp, err := network.RoundTrip(r)
			if err == nil {
				change(resp)
			}
			return resp, err
		})
	}
	answers(func(r *http.Response) {
		kept, _ = io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(kept))
	})
	if v, err := one.askPeer(t.Context(), two.window.ids.me, "http://host-1", fresh()); err != nil || v[0].Code != "" {
		t.Fatalf("%+v, %v", v, err)
	}
	answers(func(r *http.Response) { r.Body = io.NopCloser(bytes.NewReader(kept)) })
	if _, err := one.askPeer(t.Context(), two.window.ids.me, "http://host-1", fresh()); !errors.Is(err, wire.ErrCannotOpen) {
		t.Errorf("the answer to another question: %v", err)
	}
	one.toPeers.Transport = network
	if _, err := one.askPeer(t.Context(), two.window.ids.me, "http://host-0", fresh()); err == nil || !strings.Contains(err.Error(), errOther.Error()) {
		t.Errorf("another host answers: %v", err)
	}
	one.keys.Newest().peers = newLocalWorld(t, func(c *Config) { c.Keys = newKeys(t, 'm') }).host.keys.Newest().peers // as a stranger has it
	if _, err := one.askPeer(t.Context(), two.window.ids.me, "http://host-1", fresh()); err == nil || !strings.Contains(err.Error(), string(CodeCannotOpen)) {
		t.Errorf("a stranger asks: %v", err)
	}
}

// Hosts that do not reach each other refuse what they cannot know, and run nothing twice.
func TestHostsThatDoNotReachEachOther(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3)
	c := s.deploys("p", "v1", Settings{})
	s.mu.Lock()
	s.cut["host-1"] = true
	s.mu.Unlock()
	ran := 0
	for range 3 {
		sealed, opener, err := SealCall(c.Target, s.hosts[1].host.session(), "add", args("count"))
		if err != nil {
			t.Fatal(err)
		}
		for i, want := range []error{ErrStaleSession, nil, ErrStaleSession} {
			reply, err := s.hosts[i].host.Call(t.Context(), c.Target.Project, "add", c.Target.Code, sealed)
			if err != nil {
				t.Fatal(err)
			}
			if _, err = opener.OpenReply(reply); !errors.Is(err, want) {
				t.Errorf("host %d: %v, want %v", i, err, want)
			}
		}
		ran++
	}
	if got := call(t, s.client("p", "v1"), "get", "count"); len(got) != ran+2 {
		t.Errorf("%d calls have added %s", ran, got)
	}
}
