package functions

import (
	"net/http"
	"testing"
)

// The network between hosts sends none of them elsewhere, such as to a server that only they reach.
func TestPeersFollowNoRedirect(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	one := s.host0()
	asked := 0
	one.toPeers.Transport = transport(func(r *http.Request) (*http.Response, error) {
		asked++
		return &http.Response{StatusCode: http.StatusTemporaryRedirect, Header: http.Header{"Location": {"http://inside/"}}, Body: http.NoBody, Request: r}, nil
	})
	if _, err := one.askPeer(t.Context(), s.hosts[1].host.window.ids.me, "http://host-1", []question{{Do: askSession}}); err == nil || asked != 1 {
		t.Errorf("%d requests, %v", asked, err)
	}
}
