package httpserver

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/internal/testing/faulttest"
)

// net/http may already have buffered the first bytes of the new protocol, here "ab", when a connection is upgraded. The handler must
// still receive them.
func TestAnUpgradeKeepsTheBytesThatHTTPHasRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network faulttest.Network
		l, err := network.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		echo := func(_ context.Context, u *Upgraded) { _, _ = io.CopyN(u, u, 4) }
		s := Server{
			Log: slog.New(slog.DiscardHandler), Upgrades: &Upgrades{Ready: func() bool { return true }},
			Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { Upgrade(w, r, "echo", echo) }),
		}
		go func() { _ = s.Serve(t.Context(), l) }()
		c, err := network.DialContext(t.Context(), "tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\nab")
		in := bufio.NewReader(c)
		if resp, err := http.ReadResponse(in, nil); err != nil || resp.StatusCode != http.StatusSwitchingProtocols {
			t.Fatalf("the upgrade: %v, %v", resp, err)
		}
		_, _ = io.WriteString(c, "cdef")
		if got, err := io.ReadAll(in); string(got) != "abcd" {
			t.Errorf("the echo is %q, %v", got, err)
		}
	})
}
