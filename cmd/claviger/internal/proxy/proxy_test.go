package proxy

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/loopback"
	"github.com/claviger/claviger/enclave/functions/client"
)

// fakeProject echoes arguments and requests, or fails with err.
type fakeProject struct {
	calls  atomic.Int32
	err    error
	header http.Header   // of the worker's response
	hold   chan struct{} // if not nil, calls wait for it
}

func (p *fakeProject) Call(_ context.Context, _ string, args []byte) (client.Result, error) {
	p.calls.Add(1)
	if p.hold != nil {
		<-p.hold
	}
	return client.Result{Value: args}, p.err
}

func (p *fakeProject) Fetch(r *http.Request) (*client.Response, error) {
	p.calls.Add(1)
	if p.err != nil {
		return nil, p.err
	}
	body, _ := io.ReadAll(r.Body)
	echo := fmt.Sprintf("%s %s %s %v %s", r.Method, r.Host, r.URL.RequestURI(), r.Header, body)
	return &client.Response{Response: &http.Response{
		StatusCode: http.StatusBadGateway, Header: p.header, Body: io.NopCloser(strings.NewReader(echo)), ContentLength: int64(len(echo)),
	}}, nil
}

func testConfig(p Project, worker bool) Config {
	return Config{Project: p, Worker: worker, MaxBody: 100, Timeout: time.Minute, Log: slog.New(slog.DiscardHandler)}
}

func testHandler(p Project, worker bool) *handler {
	return newHandler(testConfig(p, worker), loopback.Guard{Token: "t", OverTCP: true})
}

// sendRequest makes a request with the token. Pairs of a name and a value replace headers.
func sendRequest(h http.Handler, method, path, body string, headers ...string) *httptest.ResponseRecorder {
	r, w := httptest.NewRequest(method, path, strings.NewReader(body)), httptest.NewRecorder()
	r.Host = "127.0.0.1:7410"
	r.Header.Set(tokenHeader, "t")
	for i := 0; i < len(headers); i += 2 {
		if headers[i] == "Host" {
			r.Host = headers[i+1]
		} else {
			r.Header.Set(headers[i], headers[i+1])
		}
	}
	h.ServeHTTP(w, r)
	return w
}

// wantProblem compares "status code outcome", in the headers and in the body.
func wantProblem(t *testing.T, w *httptest.ResponseRecorder, want string) {
	t.Helper()
	var p problem
	err := json.Unmarshal(w.Body.Bytes(), &p)
	head := fmt.Sprint(w.Code, " ", w.Header().Get(errorHeader), " ", w.Header().Get(outcomeHeader))
	if err != nil || head != want || fmt.Sprintf("%d %s %s", p.Status, p.Code, p.Outcome) != want || p.Detail == "" {
		t.Errorf("%s, %s; want %s", head, w.Body, want)
	}
}

// A request with a wrong token, from a browser, or for another host name never reaches the project. For a worker, the proxy's own
// errors all have the status 502.
func TestUnauthorizedRequestsAreRefused(t *testing.T) {
	for _, c := range [][3]string{
		{tokenHeader, "", "403 wrong_token"}, {tokenHeader, "tt", "403 wrong_token"},
		{"Origin", "https://evil.example", "403 browser_refused"}, {"Origin", "null", "403 browser_refused"}, {"Origin", "", "403 browser_refused"},
		{"Sec-Fetch-Site", "same-site", "403 browser_refused"}, {"Sec-Fetch-Site", "none", "403 browser_refused"},
		{"Host", "evil.example:7410", "421 wrong_host"}, {"Host", "127.0.0.1.evil.example", "421 wrong_host"}, {"Host", "0.0.0.0:7410", "421 wrong_host"}, {"Host", "", "421 wrong_host"},
	} {
		p := &fakeProject{}
		wantProblem(t, sendRequest(testHandler(p, false), "POST", "/call/f", "[]", c[0], c[1]), c[2]+" not_happened")
		wantProblem(t, sendRequest(testHandler(p, true), "GET", "/", "", c[0], c[1]), "502"+c[2][3:]+" not_happened")
		if p.calls.Load() != 0 {
			t.Errorf("%q has reached the project", c)
		}
	}
	wantProblem(t, sendRequest(newHandler(testConfig(nil, false), loopback.Guard{}), "POST", "/call/f", "[]", tokenHeader, ""), "403 wrong_token not_happened")
}

func TestCalls(t *testing.T) {
	p := &fakeProject{}
	h := testHandler(p, false)
	for _, header := range [][]string{{"Host", "LOCALHOST"}, {"Host", "[::1]:7410"}, {"Sec-Fetch-Mode", "cors"}} { // Node.js sends the last one
		w := sendRequest(h, "POST", "/call/f", "\ufeff[12345678901234567890]\r\n", header...)
		if w.Code != 200 || w.Body.String() != `{"value":[12345678901234567890],"outcome":"happened"}`+"\n" || w.Header()[errorHeader] != nil {
			t.Errorf("call with the header %q: got %d %s, want 200 and the echoed arguments", header, w.Code, w.Body)
		}
	}
	for _, c := range [][3]string{
		{"GET", "/call/f", "[]"}, {"POST", "/f", "[]"}, {"POST", "/call/f?async", "[]"},
		{"POST", "/call/f", ""}, {"POST", "/call/f", "{}"}, {"POST", "/call/f", "[][]"}, {"POST", "/call/f", "[\"\xff\"]"},
	} {
		wantProblem(t, sendRequest(h, c[0], c[1], c[2]), "400 bad_request not_happened")
	}
	wantProblem(t, sendRequest(h, "POST", "/call/f", "[]"+strings.Repeat(" ", 99)), "413 too_large not_happened")
	if p.calls.Load() != 3 {
		t.Errorf("%d calls have reached the project, want only the 3 valid ones", p.calls.Load())
	}
}

func TestFailuresNameTheOutcome(t *testing.T) {
	_, unsent := new(client.Client).Call(t.Context(), "f", nil)
	for want, err := range map[string]error{
		"422 script_error not_happened": &client.CallError{Code: client.CodeScript},
		"502 script_error unknown":      &client.CallError{Code: client.CodeScript, Fetched: true},
		"502 stale_session unknown":     &client.CallError{Code: client.CodeStaleSession},
		"502 no_answer unknown":         &client.Problem{Status: 422, Code: client.CodeScript}, // the host's claim is not authenticated
		"502 no_answer not_happened":    unsent,
		"502 not_a_worker happened":     client.ErrResult,
	} {
		wantProblem(t, sendRequest(testHandler(&fakeProject{err: err}, false), "POST", "/call/f", "[]"), want)
		wantProblem(t, sendRequest(testHandler(&fakeProject{err: err}, true), "GET", "/", ""), "502"+want[3:])
	}
}

// The proxy removes its own headers, CORS headers and hop-by-hop headers from a worker's response, so a worker cannot imitate a proxy
// error.
func TestAWorkerForgesNoRefusal(t *testing.T) {
	h := testHandler(&fakeProject{header: http.Header{
		errorHeader: {"busy"}, "claviger-outcome": {"not_happened"}, "Trailer:Claviger-Error": {"busy"}, "Access-Control-Allow-Origin": {"*"},
		"Transfer-Encoding": {"gzip"}, "Content-Length": {"1"}, "Set-Cookie": {"a=1", "b=2"},
	}}, true)
	w := sendRequest(h, "PUT", "//a%2Fb/../c?d=%20", "text", "Authorization", "mine", "Connection", "Upgrade, HTTP2-Settings", "Upgrade", "h2c", "HTTP2-Settings", "x")
	const echo = "PUT 127.0.0.1:7410 //a%2Fb/../c?d=%20 map[Authorization:[mine]] text"
	want := fmt.Sprintf("map[Claviger-Outcome:[happened] Content-Length:[%d] Content-Type:[] Set-Cookie:[a=1 b=2]]", len(echo))
	if w.Body.String() != echo || fmt.Sprint(w.Header()) != want {
		t.Errorf("got the headers %v and the body %q, want %s and %q", w.Header(), w.Body, want, echo)
	}
	wantProblem(t, sendRequest(h, "GET", "http://localhost/other", ""), "502 bad_request not_happened")
}

func TestConcurrentCallsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &fakeProject{hold: make(chan struct{})}
		h := testHandler(p, false)
		for range maxCalls {
			go sendRequest(h, "POST", "/call/f", "[]")
		}
		synctest.Wait()
		wantProblem(t, sendRequest(h, "POST", "/call/f", "[]"), "503 proxy_busy not_happened")
		go sendRequest(h, "POST", "/call/f", "[]")
		synctest.Wait()
		held := p.calls.Load()
		close(p.hold)
		synctest.Wait()
		if held != maxCalls || p.calls.Load() != maxCalls+1 {
			t.Errorf("%d concurrent calls and %d in total, want %d and one more", held, p.calls.Load(), maxCalls)
		}
	})
}
