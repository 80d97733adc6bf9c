package egress

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/functions/engine"
)

var discardLog = log.New(io.Discard, "", 0)

// echoHandler responds with the request's method, URL, selected headers and body.
var echoHandler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	w.Header()["X-Latin"] = []string{"caf\xe9"}
	w.Header().Add("Set-Cookie", "a=1")
	w.Header().Add("Set-Cookie", "b=2")
	w.WriteHeader(http.StatusCreated)
	fmt.Fprintf(w, "%s %s %s\n", r.Method, r.Host, r.RequestURI)
	for _, name := range []string{"Accept", "Accept-Encoding", "Authorization", "Content-Length", "Content-Type", "Cookie", "Transfer-Encoding", "User-Agent", "X-A", "X-Latin"} {
		if list := r.Header[name]; list != nil {
			fmt.Fprintf(w, "%s=%q\n", name, list)
		}
	}
	fmt.Fprintf(w, "%s", body)
})

func TestFetch(t *testing.T) {
	t.Parallel()
	w := newFakeNetwork(t, map[string]http.Handler{"a.example": echoHandler})
	c := w.beginCall(t, w.newConfig(), "https://a.example")
	for name, test := range map[string]struct {
		r    engine.FetchRequest
		want string
	}{
		"get": {engine.FetchRequest{Method: "GET", URL: "https://a.example/x%2Fy|%%z?q=%27%zz"},
			"GET a.example /x%2Fy%7C%25%25z?q=%27%zz\nAccept=[\"*/*\"]\nAccept-Encoding=[\"gzip, deflate\"]\nUser-Agent=[\"claviger\"]\n"},
		"a part": {engine.FetchRequest{Method: "GET", URL: "https://a.example/", Header: [][2]string{{"range", "bytes=0-1"}, {"user-agent", "me"}, {"accept", "text/plain"}}},
			"GET a.example /\nAccept=[\"text/plain\"]\nAccept-Encoding=[\"identity\"]\nUser-Agent=[\"me\"]\n"},
		"put": {engine.FetchRequest{Method: "put", URL: "https://a.example/", Body: []byte(`{"a":1}`), Header: [][2]string{
			{"content-type", "application/json"}, {"x-a", "1"}, {"X-A", " 2 "}, {"x-latin", "caf\u00e9"}, {"authorization", "Bearer t"},
			{"host", "b.example"}, {"content-length", "1"}, {"transfer-encoding", "chunked"}, {"proxy-authorization", "x"}}},
			"PUT a.example /\nAccept=[\"*/*\"]\nAccept-Encoding=[\"gzip, deflate\"]\nAuthorization=[\"Bearer t\"]\nContent-Length=[\"7\"]\n" +
				"Content-Type=[\"application/json\"]\nUser-Agent=[\"claviger\"]\nX-A=[\"1\" \"2\"]\nX-Latin=[\"caf\\xe9\"]\n{\"a\":1}"},
	} {
		r, err := c.Fetch(t.Context(), &test.r)
		if err != nil {
			t.Errorf("%s: fetch: %v", name, err)
			continue
		}
		raw, err := io.ReadAll(r.Body)
		if err != nil || string(raw) != test.want {
			t.Errorf("%s: %q, %v; want %q", name, raw, err, test.want)
		}
		if r.Status != 201 || r.StatusText != "Created" || r.URL != test.r.URL || r.Redirected {
			t.Errorf("%s: response = %+v, want 201 Created from the requested URL, without a redirect", name, r)
		}
		for _, field := range [][2]string{{"x-latin", "caf\u00e9"}, {"set-cookie", "a=1"}, {"set-cookie", "b=2"}} {
			if !slices.Contains(r.Header, field) {
				t.Errorf("%s: the header %q is missing from %q", name, field, r.Header)
			}
		}
		r.Body.Close()
	}
}

// Unlisted, oversized and malformed requests are refused before anything is dialled.
func TestRefusedRequests(t *testing.T) {
	t.Parallel()
	w := newFakeNetwork(t, map[string]http.Handler{"a.example": echoHandler, "b.example": echoHandler})
	c := w.beginCall(t, w.newConfig(), "https://a.example", "http://a.example")
	for want, r := range map[string]engine.FetchRequest{
		"add it to `fetch` in project.yaml, as in `fetch: [https://b.example]`": {URL: "https://b.example/"},
		"https://a.example:444 is not listed":                                   {URL: "https://a.example:444/"},
		"fetch.plain":                                                           {URL: "http://a.example/"},
		"the URL exceeds":                                                       {URL: "https://a.example/" + strings.Repeat("x", MaxURL)},
		"headers exceed":                                                        {URL: "https://a.example/", Header: [][2]string{{"a", strings.Repeat("x", MaxRequestHeader)}}},
		"body exceeds":                                                          {URL: "https://a.example/", Body: make([]byte, MaxRequestBody+1)},
		"HTTP does not allow":                                                   {URL: "https://a.example/", Header: [][2]string{{"a", "b\r\nHost: c"}}},
		"user name":                                                             {URL: "https://u:p@a.example/"},
		"neither https":                                                         {URL: "file:///etc/passwd"},
		"TRACE is not":                                                          {URL: "https://a.example/", Method: "trace"},
		"not a valid HTTP token":                                                {URL: "https://a.example/", Method: "GET / HTTP/1.1\r\n"},
		"must be follow":                                                        {URL: "https://a.example/", Redirect: "x"},
	} {
		_, err := c.Fetch(t.Context(), &r)
		expectFetchError(t, err, want)
	}
	off := w.newConfig()
	off.Off = true
	_, err := fetchBody(t, w.beginCall(t, off, "https://a.example"), "https://a.example")
	expectFetchError(t, err, "disabled fetch")
	checkList(t, "dialled", w.takeDialled(), nil)
}

// redirects answers /STATUS/URL with a redirect to the URL, and echoes all other requests.
var redirects = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
	var status int
	var to string
	if n, _ := fmt.Sscanf(r.RequestURI, "/%3d/%s", &status, &to); n != 2 {
		echoHandler(w, r)
		return
	}
	w.Header().Set("Location", to)
	w.WriteHeader(status)
})

// A POST with credentials is redirected. Statuses 307 and 308 keep its method and body, while 302 and 303 turn it into a GET. A redirect to
// an origin that the project does not list is refused without a connection.
func TestRedirects(t *testing.T) {
	t.Parallel()
	w := newFakeNetwork(t, map[string]http.Handler{"a.example": redirects, "b.example": redirects, "evil.example": echoHandler})
	w.addServer(t, "1.2.3.1:80", echoHandler)
	c := w.beginCall(t, w.newConfig(), "https://a.example", "https://b.example")
	const start = "https://a.example/"
	post := func(path, mode string) (*engine.FetchResponse, string, error) {
		r, err := c.Fetch(t.Context(), &engine.FetchRequest{Method: "POST", URL: start + path, Redirect: mode, Body: []byte("secret"),
			Header: [][2]string{{"authorization", "Bearer t"}, {"cookie", "c"}, {"content-type", "text/plain"}, {"x-a", "1"}}})
		if err != nil {
			return nil, "", err
		}
		defer r.Body.Close()
		raw, err := io.ReadAll(r.Body)
		return r, string(raw), err
	}
	const kept = "Accept=[\"*/*\"]\nAccept-Encoding=[\"gzip, deflate\"]\n"
	const end = "User-Agent=[\"claviger\"]\nX-A=[\"1\"]\n"
	// Each case has the final URL, and the request that arrives there.
	for path, want := range map[string][2]string{
		"307//x": {"https://a.example/x", "POST a.example /x\n" + kept + "Authorization=[\"Bearer t\"]\nContent-Length=[\"6\"]\nContent-Type=[\"text/plain\"]\nCookie=[\"c\"]\n" + end + "secret"},
		"302//x": {"https://a.example/x", "GET a.example /x\n" + kept + "Authorization=[\"Bearer t\"]\nCookie=[\"c\"]\n" + end},
		// Credentials are not sent to another origin.
		"308/https://b.example/x": {"https://b.example/x", "POST b.example /x\n" + kept + "Content-Length=[\"6\"]\nContent-Type=[\"text/plain\"]\n" + end + "secret"},
		"303/https://b.example/x": {"https://b.example/x", "GET b.example /x\n" + kept + end},
		// They stay removed after a redirect back to the first origin.
		"303/https://b.example/303/" + start + "x": {"https://a.example/x", "GET a.example /x\n" + kept + end},
	} {
		r, body, err := post(path, "follow")
		if err != nil || r.URL != want[0] || !r.Redirected || body != want[1] {
			t.Errorf("%s: %+v, %q, %v; want %q", path, r, body, err, want)
		}
	}
	if r, _, err := post("302/https://evil.example/x", "manual"); err != nil || r.Status != 302 || r.Redirected || !slices.Contains(r.Header, [2]string{"location", "https://evil.example/x"}) {
		t.Errorf("redirect mode manual: %+v, %v, want the 302 response itself", r, err)
	}
	w.takeDialled()
	for path, want := range map[string]string{
		"307/https://evil.example/x":                       "https://evil.example, to which https://a.example redirects, is not listed",
		"307/https://b.example/307/https://evil.example/x": "to which https://b.example redirects",
		"307/http://a.example/x":                           "http://a.example, to which",
		"307/https://a.example:444/x":                      "is not listed",
		"307/https://a.example@evil.example/":              "user name",
		"307/file:///etc/passwd":                           "neither https",
		"307/https://169.254.169.254/latest/meta-data/":    "is not listed",
	} {
		_, _, err := post(path, "")
		expectFetchError(t, err, want)
	}
	_, _, err := post("302//x", "error")
	expectFetchError(t, err, "which the request forbids")
	for _, address := range w.takeDialled() {
		if address != w.names["a.example"][0]+":443" && address != w.names["b.example"][0]+":443" {
			t.Errorf("dialled %s, want only the listed servers", address)
		}
	}
}

// A redirect loop ends after MaxRedirects, and each redirect counts against the call's limit of MaxRequests.
func TestEndlessRedirects(t *testing.T) {
	t.Parallel()
	asked := 0
	w := newFakeNetwork(t, map[string]http.Handler{"a.example": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked++
		http.Redirect(w, r, "/", http.StatusFound)
	})})
	c := w.beginCall(t, w.newConfig(), "https://a.example")
	for range MaxRequests / (MaxRedirects + 1) {
		_, err := fetchBody(t, c, "https://a.example")
		expectFetchError(t, err, "more than 20 redirects")
	}
	_, err := fetchBody(t, c, "https://a.example")
	expectFetchError(t, err, "at most 256 requests")
	if asked != MaxRequests {
		t.Errorf("the server was asked %d times, want %d", asked, MaxRequests)
	}
}

// Small unread responses block nothing. Large ones block further fetches of the same call only.
func TestUnreadBodies(t *testing.T) {
	t.Parallel()
	w := newFakeNetwork(t, map[string]http.Handler{"a.example": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = w.Write(make([]byte, 4*r.ContentLength*readAheadBytes+1)) // one byte if the request has no body, and otherwise more than is read ahead
	})})
	c := w.beginCall(t, w.newConfig(), "https://a.example")
	for range 3 * maxCallRequests {
		if _, err := c.Fetch(t.Context(), &engine.FetchRequest{URL: "https://a.example"}); err != nil {
			t.Fatal(err)
		}
	}
	large := &engine.FetchRequest{Method: "POST", URL: "https://a.example", Body: []byte("x")}
	var held []*engine.FetchResponse
	for range maxCallRequests {
		r, err := c.Fetch(t.Context(), large)
		if err != nil {
			t.Fatal(err)
		}
		held = append(held, r)
	}
	given, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := c.Fetch(given, large)
	expectFetchError(t, err, "waited too long")
	if _, err := fetchBody(t, c.project.Call(), "https://a.example"); err != nil {
		t.Errorf("fetch in another call of the project: %v", err)
	}
	held[0].Body.Close()
	if _, err := fetchBody(t, c, "https://a.example"); err != nil {
		t.Errorf("fetch after one large body was closed: %v", err)
	}
	if n, err := io.Copy(io.Discard, held[1].Body); err != nil || n != 4*readAheadBytes+1 {
		t.Errorf("read a large body late: %d bytes, %v, want all of it", n, err)
	}
}
