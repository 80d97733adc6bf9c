package httpserver

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

// The attack is DNS rebinding: a web page points its own name at the listener. A browser, which is recognised by its headers, is refused
// if it uses a name that an attacker could register. Other clients and the exempt path are served.
func TestRefuseRebinding(t *testing.T) {
	h := RefuseRebinding(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), "/readyz")
	browser := http.Header{"Accept-Language": {"en"}}
	for _, c := range []struct {
		who, host, path string
		header          http.Header
		refused         bool
	}{
		{"a page", "hostile.example:7301", "/metrics", browser, true},
		{"a page that hides its language", "hostile.example", "/metrics", http.Header{"Accept-Language": {""}, "User-Agent": {"Prometheus/3"}}, true},
		{"a page with a final dot", "HOSTILE.example.:7301", "/metrics", browser, true},
		{"a page whose name begins with an address", "127.0.0.1.hostile.example", "/metrics", browser, true},
		{"a page whose name has a private zone inside", "a.internal.example", "/metrics", browser, true},
		{"a probe that looks like a browser", "kds.example", "/readyz", browser, false},
		{"Prometheus", "kds.example:7301", "/metrics", http.Header{"User-Agent": {"Prometheus/3"}}, false},
		{"Node.js", "kds.example:7301", "/metrics", http.Header{"Accept-Language": {"*"}, "Sec-Fetch-Mode": {"cors"}}, false},
		{"an operator", "10.0.0.7:7301", "/metrics", browser, false},
		{"an operator", "[fd00::7]:7301", "/metrics", browser, false},
		{"an operator", "localhost:7301", "/metrics", browser, false},
		{"an operator", "kds-a.eu.internal:7301", "/metrics", browser, false},
	} {
		r, w := httptest.NewRequest(http.MethodGet, c.path, nil), httptest.NewRecorder()
		r.Host, r.Header = c.host, c.header
		h.ServeHTTP(w, r)
		if (w.Code == http.StatusMisdirectedRequest) != c.refused {
			t.Errorf("%s at %s%s: status %d; want a refusal: %t", c.who, c.host, c.path, w.Code, c.refused)
		}
	}
}
