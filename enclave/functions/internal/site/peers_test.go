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
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys/workloadkeystest"
)

func cannotOpen(err error) bool {
	p, ok := errors.AsType[*wire.Problem](err)
	return ok && p.Code == wire.CodeCannotOpen
}

// A stranger can neither ask hosts nor answer them. The network cannot use an answer twice.
func TestPeersAreTheRuntime(t *testing.T) {
	n := newNetwork(t)
	one, two := n.join(), n.join()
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
		t.Fatalf("%+v, %v", v, err)
	}
	if _, err := ask(repeating, memberOf(two)); !errors.Is(err, wire.ErrCannotOpen) {
		t.Errorf("the answer to another question: %v", err)
	}
	if _, err := ask(one.peers, &member{id: two.sessions.self, address: one.address}); err == nil || !strings.Contains(err.Error(), "its own address") {
		t.Errorf("another host answers: %v", err)
	}
	stranger := newPeers(must(keyring.Open(t.Context(), workloadkeystest.NewPolicy("other").Keys())), n)
	if _, err := ask(stranger, memberOf(two)); !cannotOpen(err) {
		t.Errorf("a stranger asks: %v", err)
	}
}

// The network between hosts sends no host elsewhere, such as to a server that only hosts reach.
func TestPeersFollowNoRedirect(t *testing.T) {
	s, asked := newNetwork(t).join(), 0
	s.peers.http.Transport = transport(func(r *http.Request) (*http.Response, error) {
		asked++
		return &http.Response{StatusCode: http.StatusTemporaryRedirect, Header: http.Header{"Location": {"http://inside/"}}, Body: http.NoBody, Request: r}, nil
	})
	if _, err := s.peers.askQuestions(t.Context(), memberOf(s), []question{{Do: askSession}}); err == nil || asked != 1 {
		t.Errorf("%d requests, %v", asked, err)
	}
}

// A host that has noticed a rotation refuses the old key, which a shut-out build still has. A host that is only late gets the new one.
func TestPeersAfterARotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		early, late := n.join(), n.join()
		old := late.sessions.keys.Newest()
		n.cluster.Rotate()
		if err := early.sessions.keys.Refresh(t.Context()); err != nil || late.sessions.keys.Newest() != old {
			t.Fatal(err)
		}
		if _, err := late.peers.exchangeWithKey(t.Context(), old, memberOf(early), peerRequest{To: early.sessions.self}); !cannotOpen(err) {
			t.Errorf("a shut-out build asks: %v", err)
		}
		if _, err := late.peers.askQuestions(t.Context(), memberOf(early), []question{{Do: askSession}}); err != nil {
			t.Errorf("the late host asks: %v", err)
		}
	})
}
