//go:build ego

package httpapi

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/ratls"
)

// GO-2026-6603. Only the fixed HTTP/2 server counts declared trailers against the header's limit. So this also shows that both kinds of
// listener use the server that has the other fixes.
func TestDeclaredTrailersCountAgainstTheHeaderLimit(t *testing.T) {
	t.Parallel()
	for address, transport := range map[string]http.RoundTripper{
		serveProtocolName(t, listenForChannels(t)): (&ratls.Dialer{Config: clientConfig(t)}).HTTP2Transport(),
		serveProtocolName(t, listenForTLS(t)):      &http.Transport{TLSClientConfig: selfSignedConfig(t), ForceAttemptHTTP2: true},
	} {
		status, body := postWithTrailers(t, transport, address, 1)
		if status != http.StatusOK || body != "HTTP/2.0" {
			t.Errorf("%T with one trailer: status %d and body %q, want 200 and HTTP/2.0", transport, status, body)
		}
		status, _ = postWithTrailers(t, transport, address, 2000)
		if status != http.StatusRequestHeaderFieldsTooLarge {
			t.Errorf("%T with 2,000 trailers: status %d, want 431", transport, status)
		}
	}
}

// postWithTrailers declares trailers, and sends none of them.
func postWithTrailers(t *testing.T, transport http.RoundTripper, address string, count int) (status int, body string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://"+address, strings.NewReader("body"))
	if err != nil {
		t.Fatal(err)
	}
	req.Trailer = http.Header{}
	for i := range count {
		req.Trailer[fmt.Sprint(i)] = nil
	}
	res, err := transport.RoundTrip(req)
	if err != nil {
		t.Fatalf("post with %d trailers: %v", count, err)
	}
	defer res.Body.Close()
	raw, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(raw)
}
