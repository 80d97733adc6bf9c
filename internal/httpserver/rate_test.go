package httpserver

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

// The rate limit applies to each source separately, and exempts loopback.
func TestTooManyRequests(t *testing.T) {
	t.Parallel()
	const burst = 100
	synctest.Test(t, func(t *testing.T) {
		p := &sourceRateLimiter{bounds: Bounds{Rate: 20, Burst: burst}}
		h := p.limitRequests(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		ask := func(from string) int {
			r := httptest.NewRequest("GET", "/", nil)
			r.RemoteAddr = from
			w := httptest.NewRecorder()
			h.ServeHTTP(w, r)
			if w.Code == http.StatusTooManyRequests && w.Header().Get("Retry-After") != "5" {
				t.Error("a 429 response lacks Retry-After: 5")
			}
			return w.Code
		}
		served := 0
		for i := range 10 * burst {
			from := "192.0.2.1:1"
			if i%2 == 0 {
				from = "[2001:db8::1]:1"
			}
			if ask(from) == 200 {
				served++
			}
		}
		if served != 2*burst {
			t.Errorf("%d requests of two addresses were served; want %d", served, 2*burst)
		}
		if ask("[2001:db8::2]:1") != http.StatusTooManyRequests {
			t.Error("another address in the same IPv6 network was served, want 429")
		}
		for _, from := range []string{"192.0.2.2:1", "127.0.0.1:9", "[::1]:9"} {
			if ask(from) != 200 {
				t.Errorf("%s has to wait", from)
			}
		}
		for range 3 * burst {
			if ask("127.0.0.1:9") != 200 {
				t.Fatal("the proxy has to wait")
			}
		}
		time.Sleep(time.Second)
		if ask("192.0.2.1:1") != 200 {
			t.Error("a client that has waited is not served")
		}
		for i := range 3 * maxTrackedSources {
			p.allowSource(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}))
		}
		if n := len(p.current) + len(p.previous); n > 2*maxTrackedSources {
			t.Errorf("%d addresses are remembered", n)
		}
	})
}
