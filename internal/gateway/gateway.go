// Package gateway sends HTTP requests that may pass through a proxy or a load balancer, and explains the responses that such
// a gateway generates. Its errors never contain the password of a URL.
package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"

	"github.com/claviger/claviger/internal/redact"
)

// NewRequest is like http.NewRequestWithContext, but its errors do not reveal a password in the address.
func NewRequest(ctx context.Context, method, address string, body io.Reader) (*http.Request, error) {
	r, err := http.NewRequestWithContext(ctx, method, address, body)
	if err != nil {
		// The error of net/http quotes the address, so prefer the error of redact.Parse, which masks the password.
		_, redacted := redact.Parse(address)
		err = cmp.Or(redacted, err)
	}
	return r, err
}

// maxRedirects is the default of net/http.
const maxRedirects = 10

// stockTransport is the value of http.DefaultTransport at startup. The program may replace that variable later.
var stockTransport, _ = http.DefaultTransport.(*http.Transport)

// pooledTransport keeps an idle connection for each concurrent request. The default transport keeps only two for each server,
// and dials again for all other requests.
var pooledTransport = sync.OnceValue(func() *http.Transport {
	pooled := stockTransport.Clone()
	pooled.MaxIdleConnsPerHost = cmp.Or(pooled.MaxIdleConnsPerHost, pooled.MaxIdleConns) // unless it is set, one server may use all idle connections
	return pooled
})

func defaultClient() *http.Client {
	client := *http.DefaultClient
	if client.Transport == nil && http.DefaultTransport == stockTransport {
		client.Transport = pooledTransport()
	}
	return &client
}

// Transport returns the transport whose settings Do uses for a client.
func Transport(client *http.Client) http.RoundTripper {
	if own := cmp.Or(client, http.DefaultClient).Transport; own != nil {
		return own
	}
	return http.DefaultTransport
}

// Do sends a request with the given client. A nil client means http.DefaultClient with a larger connection pool. Do does not
// follow a redirect that would turn the request into a GET, but returns the redirect as the response.
func Do(client *http.Client, r *http.Request) (*http.Response, error) {
	if client == nil {
		client = defaultClient()
	}
	strict := *client
	strict.CheckRedirect = func(next *http.Request, via []*http.Request) error {
		switch {
		case next.Method != r.Method:
			return http.ErrUseLastResponse
		case client.CheckRedirect != nil:
			return client.CheckRedirect(next, via)
		case len(via) >= maxRedirects:
			return fmt.Errorf("stopped after %d redirects", maxRedirects)
		}
		return nil
	}
	res, err := strict.Do(r)
	if failed, ok := errors.AsType[*url.Error](err); ok {
		failed.URL = redact.URL(failed.URL)
		// If a proxy refuses a CONNECT, net/http says only "Forbidden", so name the proxy.
		if note := ProxyNote(client, r); note != "" && !failed.Timeout() {
			failed.Err = fmt.Errorf("%w%s", failed.Err, note)
		}
	}
	return res, err
}

// ProxyNote returns a suffix for an error message that names the proxy which the client uses for the request. It returns ""
// if there is no proxy.
func ProxyNote(client *http.Client, r *http.Request) string {
	if t, ok := Transport(client).(*http.Transport); ok && t.Proxy != nil {
		if proxy, _ := t.Proxy(r); proxy != nil {
			return " (through the proxy " + redact.URL(proxy.String()) + ")"
		}
	}
	return ""
}

// Join appends a path, which begins with a slash, to a configured URL. Both may have a query, and the URL may end with a slash.
func Join(base, path string) string {
	base, query, found := strings.Cut(base, "?")
	joined := strings.TrimRight(base, "/") + path
	switch {
	case !found:
		return joined
	case strings.Contains(path, "?"):
		return joined + "&" + query
	}
	return joined + "?" + query
}

// Explain describes a response that seems to come from a gateway: a redirect, a demand for a login, a failure to reach the
// server, or a web page. It returns "" for other responses. Call it when a response is not in the server's own format.
func Explain(res *http.Response) string {
	if to, err := res.Location(); err == nil && res.StatusCode/100 == 3 {
		return fmt.Sprintf("the response is a redirect to %.200q: use the new address", redact.URL(to.String()))
	}
	switch res.StatusCode {
	case http.StatusBadGateway, http.StatusServiceUnavailable:
		return "a gateway got no response from the upstream server"
	case http.StatusGatewayTimeout:
		return "a gateway timed out waiting for the upstream server"
	case http.StatusUnauthorized, http.StatusProxyAuthRequired:
		return "a gateway requires a login"
	case http.StatusRequestEntityTooLarge:
		return "the request is too large for a gateway"
	}
	if strings.HasPrefix(res.Header.Get("Content-Type"), "text/html") {
		return "the response is a web page from a gateway or another server: check the URL"
	}
	return ""
}
