package site

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/workload/workloadkeys/workloadkeystest"
)

func isCannotOpen(err error) bool {
	p, ok := errors.AsType[*wire.Problem](err)
	return ok && p.Code == wire.CodeCannotOpen
}

// Only hosts with the runtime's keys can exchange peer messages. A reply cannot be replayed, or come from a different host.
func TestPeersAreTheRuntime(t *testing.T) {
	n := newNetwork(t)
	one, two := n.addHost(), n.addHost()
	ask := func(from *peers, to *member) ([]verdict, error) {
		return from.askQuestions(t.Context(), to, []question{{Do: askUse, Session: two.sessions.Current(), Invocation: wire.NewInvocation()}})
	}
	var first []byte
	repeating := newPeers(one.sessions.keys, transport(func(r *http.Request) (*http.Response, error) {
		resp := must(n.RoundTrip(r))
		if first == nil {
			first = must(io.ReadAll(resp.Body))
		}
		resp.Body = io.NopCloser(bytes.NewReader(first))
		return resp, nil
	}))
	if v, err := ask(repeating, memberOf(two)); err != nil || v[0].Code != "" {
		t.Fatalf("genuine request = %+v, %v, want it accepted", v, err)
	}
	if _, err := ask(repeating, memberOf(two)); !errors.Is(err, wire.ErrCannotOpen) {
		t.Errorf("replayed reply: %v, want ErrCannotOpen", err)
	}
	if _, err := ask(one.peers, &member{id: two.sessions.self, address: one.address}); err == nil || !strings.Contains(err.Error(), "another process") {
		t.Errorf("request that reaches the wrong host: %v, want a refusal that says so", err)
	}
	otherRuntime := newPeers(must(keyring.Open(t.Context(), workloadkeystest.NewPolicy("other").Keys())), n)
	if _, err := ask(otherRuntime, memberOf(two)); !isCannotOpen(err) {
		t.Errorf("request with another policy's keys: %v, want CodeCannotOpen", err)
	}
}

// A peer request follows no redirect, which could point it at a server that only hosts can reach.
func TestPeersFollowNoRedirect(t *testing.T) {
	s, asked := newNetwork(t).addHost(), 0
	s.peers.http.Transport = transport(func(r *http.Request) (*http.Response, error) {
		asked++
		return &http.Response{StatusCode: http.StatusTemporaryRedirect, Header: http.Header{"Location": {"http://inside/"}}, Body: http.NoBody, Request: r}, nil
	})
	if _, err := s.peers.askQuestions(t.Context(), memberOf(s), []question{{Do: askSession}}); err == nil || asked != 1 {
		t.Errorf("redirected peer request: %d requests, %v, want 1 request and an error", asked, err)
	}
}

// A host that has noticed a rotation refuses the old key, which a revoked build still has. A host that is merely late fetches the
// new key and succeeds.
func TestPeersAfterARotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		early, late := n.addHost(), n.addHost()
		old := late.sessions.keys.Newest()
		n.cluster.Rotate()
		if err := early.sessions.keys.Refresh(t.Context()); err != nil || late.sessions.keys.Newest() != old {
			t.Fatalf("refresh the early host: %v; the late host has version %d, want still %d", err, late.sessions.keys.Newest().Version, old.Version)
		}
		if _, err := late.peers.exchangeWithKey(t.Context(), old, memberOf(early), peerRequest{To: early.sessions.self}); !isCannotOpen(err) {
			t.Errorf("request with the old key: %v, want CodeCannotOpen", err)
		}
		if _, err := late.peers.askQuestions(t.Context(), memberOf(early), []question{{Do: askSession}}); err != nil {
			t.Errorf("request of the late host: %v, want success with the new key", err)
		}
	})
}
