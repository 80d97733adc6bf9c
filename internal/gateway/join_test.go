package gateway

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
)

func TestJoin(t *testing.T) {
	for _, c := range [][3]string{ // the base URL, the path, and the expected result
		{"http://h", "/a", "http://h/a"}, {"http://h/p//", "/a?b", "http://h/p/a?b"},
		{"http://h/p/?s=x/", "/a", "http://h/p/a?s=x/"}, {"http://h?s", "/a?b", "http://h/a?b&s"},
	} {
		if got := Join(c[0], c[1]); got != c[2] {
			t.Errorf("%q: got %s", c, got)
		}
	}
}

func TestRefusingProxyIsNamed(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) }))
	defer server.Close()
	proxy := &url.URL{Scheme: "http", Host: server.Listener.Addr().String(), User: url.UserPassword("ada", "s3cr3t")}
	r, err := NewRequest(t.Context(), http.MethodGet, "https://"+proxy.Host, nil)
	if err == nil {
		_, err = Do(&http.Client{Transport: &http.Transport{Proxy: http.ProxyURL(proxy)}}, r)
	}
	if err == nil || !strings.Contains(err.Error(), "Forbidden (through the proxy") || strings.Contains(err.Error(), "s3cr3t") {
		t.Errorf("got %v; want an error that names the proxy and hides its password", err)
	}
}
