package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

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
	if p.calls.Add(1); p.hold != nil {
		<-p.hold
	}
	return client.Result{Value: args}, p.err
}

func (p *fakeProject) Fetch(r *http.Request) (*client.Response, error) {
	if p.calls.Add(1); p.err != nil {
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
	return newHandler(testConfig(p, worker), guard{token: "t", overTCP: true})
}

// send makes a request with the token. Pairs of a name and a value replace headers.
func send(h http.Handler, method, path, body string, headers ...string) *httptest.ResponseRecorder {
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

func TestStrangersAreRefused(t *testing.T) {
	for _, c := range [][3]string{
		{tokenHeader, "", "403 wrong_token"}, {tokenHeader, "tt", "403 wrong_token"},
		{"Origin", "https://evil.example", "403 browser_refused"}, {"Origin", "null", "403 browser_refused"}, {"Origin", "", "403 browser_refused"},
		{"Sec-Fetch-Site", "same-site", "403 browser_refused"}, {"Sec-Fetch-Site", "none", "403 browser_refused"},
		{"Host", "evil.example:7410", "421 wrong_host"}, {"Host", "127.0.0.1.evil.example", "421 wrong_host"}, {"Host", "0.0.0.0:7410", "421 wrong_host"}, {"Host", "", "421 wrong_host"},
	} {
		p := &fakeProject{}
		wantProblem(t, send(testHandler(p, false), "POST", "/call/f", "[]", c[0], c[1]), c[2]+" not_happened")
		wantProblem(t, send(testHandler(p, true), "GET", "/", "", c[0], c[1]), "502"+c[2][3:]+" not_happened")
		if p.calls.Load() != 0 {
			t.Errorf("%q has reached the project", c)
		}
	}
	wantProblem(t, send(newHandler(testConfig(nil, false), guard{}), "POST", "/call/f", "[]", tokenHeader, ""), "403 wrong_token not_happened")
}

func TestCalls(t *testing.T) {
	p := &fakeProject{}
	h := testHandler(p, false)
	for _, header := range [][]string{{"Host", "LOCALHOST"}, {"Host", "[::1]:7410"}, {"Sec-Fetch-Mode", "cors"}} { // Node.js sends the last one
		w := send(h, "POST", "/call/f", "\ufeff[12345678901234567890]\r\n", header...)
		if w.Code != 200 || w.Body.String() != `{"value":[12345678901234567890],"outcome":"happened"}`+"\n" || w.Header()[errorHeader] != nil {
			t.Errorf("%q: %d %s", header, w.Code, w.Body)
		}
	}
	for _, c := range [][3]string{
		{"GET", "/call/f", "[]"}, {"POST", "/f", "[]"}, {"POST", "/call/f?async", "[]"},
		{"POST", "/call/f", ""}, {"POST", "/call/f", "{}"}, {"POST", "/call/f", "[][]"}, {"POST", "/call/f", "[\"\xff\"]"},
	} {
		wantProblem(t, send(h, c[0], c[1], c[2]), "400 bad_request not_happened")
	}
	wantProblem(t, send(h, "POST", "/call/f", "[]"+strings.Repeat(" ", 99)), "413 too_large not_happened")
	if p.calls.Load() != 3 {
		t.Errorf("%d calls", p.calls.Load())
	}
}

func TestFailuresNameTheOutcome(t *testing.T) {
	_, unsent := new(client.Client).Call(t.Context(), "f", nil)
	for want, err := range map[string]error{
		"422 script_error not_happened": &client.CallError{Code: client.CodeScript},
		"502 script_error unknown":      &client.CallError{Code: client.CodeScript, Fetched: true},
		"502 stale_session unknown":     &client.CallError{Code: client.CodeStaleSession},
		"502 no_answer unknown":         &client.Problem{Status: 422, Code: client.CodeScript}, // the host's word
		"502 no_answer not_happened":    unsent,
		"502 not_a_worker happened":     client.ErrResult,
	} {
		wantProblem(t, send(testHandler(&fakeProject{err: err}, false), "POST", "/call/f", "[]"), want)
		wantProblem(t, send(testHandler(&fakeProject{err: err}, true), "GET", "/", ""), "502"+want[3:])
	}
}

func TestAWorkerForgesNoRefusal(t *testing.T) {
	h := testHandler(&fakeProject{header: http.Header{
		errorHeader: {"busy"}, "claviger-outcome": {"not_happened"}, "Trailer:Claviger-Error": {"busy"}, "Access-Control-Allow-Origin": {"*"},
		"Transfer-Encoding": {"gzip"}, "Content-Length": {"1"}, "Set-Cookie": {"a=1", "b=2"},
	}}, true)
	w := send(h, "PUT", "//a%2Fb/../c?d=%20", "text", "Authorization", "mine", "Connection", "Upgrade, HTTP2-Settings", "Upgrade", "h2c", "HTTP2-Settings", "x")
	const echo = "PUT 127.0.0.1:7410 //a%2Fb/../c?d=%20 map[Authorization:[mine]] text"
	want := fmt.Sprintf("map[Claviger-Outcome:[happened] Content-Length:[%d] Content-Type:[] Set-Cookie:[a=1 b=2]]", len(echo))
	if w.Body.String() != echo || fmt.Sprint(w.Header()) != want {
		t.Errorf("%v\n%s", w.Header(), w.Body)
	}
	wantProblem(t, send(h, "GET", "http://localhost/other", ""), "502 bad_request not_happened")
}

func TestCallsAtOnceAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &fakeProject{hold: make(chan struct{})}
		h := testHandler(p, false)
		for range maxCalls {
			go send(h, "POST", "/call/f", "[]")
		}
		synctest.Wait()
		wantProblem(t, send(h, "POST", "/call/f", "[]"), "503 proxy_busy not_happened")
		go send(h, "POST", "/call/f", "[]")
		synctest.Wait()
		held := p.calls.Load()
		close(p.hold)
		if synctest.Wait(); held != maxCalls || p.calls.Load() != maxCalls+1 {
			t.Errorf("%d calls at once, and %d in all", held, p.calls.Load())
		}
	})
}

func TestListenRefuses(t *testing.T) {
	dir := t.TempDir()
	precious, token := filepath.Join(dir, "owner.key"), filepath.Join(dir, "token")
	if err := os.WriteFile(precious, []byte("mine"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range [][2]string{{":0", token}, {"0.0.0.0:0", token}, {"[::]:0", token}, {"localhost:0", token}, {"unix:", token}, {"unix:@a", token}, {"unix:" + precious, token}, {"127.0.0.1:0", precious}} {
		if l, err := Listen(c[0], c[1]); err == nil {
			t.Errorf("%q: %v", c, l.Close())
		}
	}
	if raw, err := os.ReadFile(precious); string(raw) != "mine" {
		t.Errorf("%q, %v", raw, err)
	}
}

func TestUnixSocket(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("files have no modes")
	}
	t.Chdir(t.TempDir()) // the path of a socket is short
	killed, err := Listen("unix:socket", "token")
	if err != nil {
		t.Fatal(err)
	}
	killed.socket.(*net.UnixListener).SetUnlinkOnClose(false)
	if err := errors.Join(killed.socket.Close(), os.Chmod("token", 0o644)); err != nil {
		t.Fatal(err)
	}
	l, err := Listen("unix:socket", "token")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Listen("unix:socket", "token"); err == nil {
		t.Error("a second proxy has taken the socket")
	}
	for _, name := range []string{"socket", "token"} {
		if at, err := os.Stat(name); err != nil || at.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v", name, at, err)
		}
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- Serve(ctx, l, testConfig(&fakeProject{}, false)) }()
	caller := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", "socket") }}
	for token, want := range map[string]int{l.storedToken(): 200, killed.guard.token: 403} {
		r, _ := http.NewRequest("POST", "http://any-name/call/f", strings.NewReader("[]"))
		r.Header.Set(tokenHeader, token)
		if response, err := caller.RoundTrip(r); err != nil || response.Body.Close() != nil || response.StatusCode != want {
			t.Errorf("%v, %v; want %d", response, err, want)
		}
	}
	stop()
	if err := errors.Join(<-ended, l.Close()); err != nil {
		t.Error(err)
	}
	if left, _ := os.ReadDir("."); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
}

// Most systems resolve localhost to ::1 first. Another user who listens there would get the token.
func TestNobodyElseAnswersForLocalhost(t *testing.T) {
	other, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		return // nobody can listen there
	}
	defer other.Close()
	token := filepath.Join(t.TempDir(), "token")
	if _, err := Listen(strings.Replace(other.Addr().String(), "[::1]", "127.0.0.1", 1), token); err == nil {
		t.Error("the proxy starts beside another program")
	}
	for _, address := range []string{"127.0.0.1:0", "[::1]:0"} {
		l, err := Listen(address, token)
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { ended <- Serve(ctx, l, testConfig(&fakeProject{}, false)) }()
		_, port, _ := net.SplitHostPort(l.socket.Addr().String())
		for _, at := range []string{"127.0.0.1:" + port, "[::1]:" + port} {
			if thief, err := net.Listen("tcp", at); err == nil {
				t.Errorf("another program listens at %s: %v", at, thief.Close())
			}
			r, _ := http.NewRequest("POST", "http://"+at+"/call/f", strings.NewReader("[]"))
			r.Host, r.Close = "localhost:"+port, true
			r.Header.Set(tokenHeader, l.storedToken())
			if response, err := new(http.Transport).RoundTrip(r); err != nil || response.Body.Close() != nil || response.StatusCode != 200 {
				t.Errorf("%s: %v, %v", at, response, err)
			}
		}
		stop()
		if err := errors.Join(<-ended, l.Close()); err != nil {
			t.Error(err)
		}
	}
}

func TestPortZeroSkipsPortsThatAreTakenAtTheOtherAddress(t *testing.T) {
	errTaken := errors.New("the port is taken")
	for _, c := range []struct {
		taken, wantAttempts int
		wantErr             error
	}{
		{taken: 0, wantAttempts: 1},
		{taken: 3, wantAttempts: 4},
		{taken: maxPortAttempts, wantAttempts: maxPortAttempts, wantErr: errTaken},
	} {
		var tried []string
		socket, _, err := listenTCP("127.0.0.1:0", func(addr *net.TCPAddr) (net.Listener, error) {
			tried = append(tried, addr.String())
			if len(tried) <= c.taken {
				return nil, errTaken
			}
			return nil, nil
		})
		if !errors.Is(err, c.wantErr) || len(tried) != c.wantAttempts {
			t.Fatalf("%d ports are taken: %v after %d attempts, want %v after %d", c.taken, err, len(tried), c.wantErr, c.wantAttempts)
		}
		if err != nil {
			continue
		}
		if got := socket.Addr().String(); got != tried[c.taken] {
			t.Errorf("%d ports are taken: the proxy listens at %s, want %s", c.taken, got, tried[c.taken])
		}
		_ = socket.Close()
	}
}

type watchedSocket struct {
	net.Listener
	beforeClose func()
}

func (s watchedSocket) Close() error {
	s.beforeClose()
	return s.Listener.Close()
}

func TestTokenIsRemovedBeforeThePortIsFreed(t *testing.T) {
	for _, serves := range []bool{true, false} {
		l, err := Listen("127.0.0.1:0", filepath.Join(t.TempDir(), "token"))
		if err != nil {
			t.Fatal(err)
		}
		var closed atomic.Bool
		l.socket = watchedSocket{l.socket, func() {
			if closed.Store(true); l.storedToken() != "" {
				t.Error("the port is free, and callers still find a token")
			}
		}}
		ctx, stop := context.WithCancel(t.Context())
		if stop(); serves {
			err = Serve(ctx, l, testConfig(&fakeProject{}, false))
		}
		if err := errors.Join(err, l.Close()); err != nil || !closed.Load() {
			t.Errorf("closed: %t, %v", closed.Load(), err)
		}
	}
}
