package pcs_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/simpki/pcsserver"
)

// The client follows a redirect only to the same scheme, host and port. The test's transport answers for any host, so only
// that rule can stop it.
func TestRedirects(t *testing.T) {
	t.Parallel()
	const path = "/sgx/certification/v4/tcb?fmspc=518060000000"
	for target, ok := range map[string]bool{
		path: true, "https://pcs.test" + path: true,
		"http://pcs.test" + path: false, "https://pcs.test:444" + path: false, "https://evil.test" + path: false,
		"//evil.test" + path: false, "https://sub.pcs.test" + path: false, "https://pcs.test.evil.test" + path: false,
		"https://pcs.test@evil.test" + path: false,
	} {
		b := newFixture(t, nil)
		hosts := map[string]int{}
		client := b.newClient(t, func(c *pcs.Config) {
			c.HTTPClient = &http.Client{Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
				hosts[r.URL.Scheme+"://"+r.URL.Host]++
				return memoryTransport{b.server}.RoundTrip(r)
			})}
		})
		b.server.Inject(pcsserver.TCBInfo, 1, pcsserver.Redirect(target))
		set, err := client.Fetch(t.Context(), defaultRequest())
		if ok && err != nil {
			t.Errorf("redirect to %s: got %v, want success", target, err)
		}
		if !ok {
			checkError(t, target, set, err, pcs.ErrRedirect)
		}
		if hosts["https://pcs.test"] == 0 || len(hosts) != 1 {
			t.Errorf("%s: asked %v", target, hosts)
		}
	}
}

// TestListOfWrongCAIsRefused asks for the list of one CA and gets that of the other, with its chain, all genuine.
func TestListOfWrongCAIsRefused(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	client := b.newClient(t, func(c *pcs.Config) {
		c.HTTPClient = &http.Client{Transport: memoryTransport{http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			r.URL.RawQuery = strings.Replace(r.URL.RawQuery, "ca=platform", "ca=processor", 1)
			b.server.ServeHTTP(w, r)
		})}}
	})
	set, err := client.Fetch(t.Context(), defaultRequest())
	checkError(t, "other CA", set, err, pcs.ErrMismatch)
}
