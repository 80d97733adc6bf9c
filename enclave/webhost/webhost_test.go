package webhost_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/enclave/webhost"
)

// box is a fake mailbox that echoes each message, or returns err. Its Poll fails midway.
type box struct {
	err     error
	entered chan struct{}
	leave   chan struct{}
}

func (b *box) Deliver(_ context.Context, in io.Reader, out io.Writer) error {
	if b.entered != nil {
		b.entered <- struct{}{}
		<-b.leave
	}
	body, err := io.ReadAll(in)
	if err != nil {
		return err
	}
	if b.err != nil {
		return b.err
	}
	_, err = out.Write(body)
	return err
}

func (b *box) Poll(_ context.Context, _ io.Reader, out io.Writer) error {
	if _, err := out.Write([]byte("half of it")); err != nil {
		return err
	}
	return errors.New("the store failed")
}

func newTestHost(t testing.TB, cfg webhost.Config) *webhost.Host {
	t.Helper()
	h, err := webhost.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

func newTestSource(t testing.TB, collateral func(context.Context, []byte) (*attest.Collateral, error)) *attested.Source {
	t.Helper()
	w := sim.NewWorld([32]byte{1}, func() time.Time { return time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC) })
	m, err := w.Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	e, err := m.Launch(sim.App("shop"))
	if err != nil {
		t.Fatal(err)
	}
	if collateral == nil {
		collateral = w.Collateral
	}
	s, err := attested.NewSource(attested.Config{Quote: e.Quote, Collateral: collateral, KeyType: "x25519", PublicKey: make([]byte, 32)})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// problemCode returns the code of a problem document, or "" for any other response.
func problemCode(r *httptest.ResponseRecorder) webhost.Code {
	var p struct{ Code webhost.Code }
	if r.Header().Get("Content-Type") != "application/problem+json" || json.Unmarshal(r.Body.Bytes(), &p) != nil {
		return ""
	}
	return p.Code
}

func sendRequest(h http.Handler, method, url, body string) *httptest.ResponseRecorder {
	out := httptest.NewRecorder()
	h.ServeHTTP(out, httptest.NewRequest(method, url, strings.NewReader(body)))
	return out
}

func TestRoutes(t *testing.T) {
	t.Parallel()
	h := newTestHost(t, webhost.Config{Attestation: newTestSource(t, nil), Mailbox: new(box)})
	for _, tc := range []struct {
		method, url string
		status      int
		code        webhost.Code
	}{
		{"GET", "/attestation", 200, ""}, {"HEAD", "/attestation", 200, ""}, {"GET", "/deep/under/a/prefix/attestation", 200, ""},
		{"GET", "/attestation?challenge=" + strings.Repeat("0a", 32), 200, ""}, {"GET", "/attestation?challenge=0a", 400, webhost.CodeMalformed},
		{"GET", "/x/openapi.json", 200, ""}, {"GET", "/x/readyz", 200, ""}, {"POST", "/x/deliver", 200, ""}, {"POST", "/attestation", 405, webhost.CodeMethod},
		{"GET", "/deliver", 405, webhost.CodeMethod}, {"PUT", "/poll", 405, webhost.CodeMethod}, {"GET", "/", 404, webhost.CodeNotFound}, {"GET", "/other", 404, webhost.CodeNotFound},
	} {
		r := sendRequest(h, tc.method, tc.url, "letter")
		switch {
		case r.Code != tc.status || problemCode(r) != tc.code:
			t.Errorf("%s %s = %d %s, want %d with the code %q", tc.method, tc.url, r.Code, r.Body, tc.status, tc.code)
		case r.Header().Get("Cache-Control") != "no-store":
			t.Errorf("%s %s: headers = %v, want Cache-Control: no-store", tc.method, tc.url, r.Header())
		case tc.status == 405 && r.Header().Get("Allow") == "":
			t.Errorf("%s %s: headers = %v, want Allow", tc.method, tc.url, r.Header())
		}
	}
	if r := sendRequest(newTestHost(t, webhost.Config{Mailbox: new(box)}), "GET", "/attestation", ""); r.Code != 404 {
		t.Errorf("an app without evidence: %d", r.Code)
	}
	if r := sendRequest(newTestHost(t, webhost.Config{Mailbox: new(box), Ready: func() error { return errors.New("no database") }}), "GET", "/readyz", ""); r.Code != 503 || !strings.Contains(r.Body.String(), "no database") {
		t.Errorf("an app without its database: %d %s", r.Code, r.Body)
	}
	broken := newTestSource(t, func(context.Context, []byte) (*attest.Collateral, error) { return nil, errors.New("10.0.0.7 is down") })
	if r := sendRequest(newTestHost(t, webhost.Config{Attestation: broken}), "GET", "/attestation", ""); problemCode(r) != webhost.CodeUnavailable || strings.Contains(r.Body.String(), "10.0") {
		t.Errorf("no collateral: %d %s", r.Code, r.Body)
	}
	for _, cfg := range []webhost.Config{{}, {Mailbox: new(box), Origins: []string{"shop.example.org"}}} {
		if _, err := webhost.New(cfg); !errors.Is(err, webhost.ErrConfig) {
			t.Errorf("New(%+v) = %v, want ErrConfig", cfg, err)
		}
	}
}

// The OpenAPI document describes the existing routes, and all problem codes.
func TestOpenAPIDocument(t *testing.T) {
	t.Parallel()
	h := newTestHost(t, webhost.Config{Attestation: newTestSource(t, nil), Mailbox: new(box)})
	raw := sendRequest(h, "GET", "/openapi.json", "").Body.Bytes()
	var doc struct{ Paths map[string]map[string]any }
	if err := json.Unmarshal(raw, &doc); err != nil || len(doc.Paths) != 5 {
		t.Fatalf("%d paths, %v", len(doc.Paths), err)
	}
	for path, methods := range doc.Paths {
		for method := range methods {
			if path == "/poll" { // the fake's Poll always fails
				continue
			}
			if r := sendRequest(h, strings.ToUpper(method), path, ""); r.Code != 200 {
				t.Errorf("%s %s: status %d, want 200", method, path, r.Code)
			}
		}
	}
	for _, c := range []webhost.Code{webhost.CodeNotFound, webhost.CodeMethod, webhost.CodeMalformed, webhost.CodeCannotOpen, webhost.CodeTooLarge,
		webhost.CodeTimeout, webhost.CodeBusy, webhost.CodeUnavailable, webhost.CodeInternal} {
		if !bytes.Contains(raw, []byte(c)) {
			t.Errorf("code %s is not described", c)
		}
	}
}

func TestProblems(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		err  error
		code webhost.Code
	}{
		{mail.ErrOpen, webhost.CodeCannotOpen}, {mail.ErrFormat, webhost.CodeMalformed}, {mail.ErrCut, webhost.CodeMalformed}, {mail.ErrSender, webhost.CodeMalformed},
		{mail.ErrTooLarge, webhost.CodeTooLarge}, {os.ErrDeadlineExceeded, webhost.CodeTimeout}, {mailbox.ErrClosed, webhost.CodeUnavailable}, {fmt.Errorf("%w: secret", mailbox.ErrUnavailable), webhost.CodeUnavailable}, {fmt.Errorf("%w: %w", mailbox.ErrUnavailable, io.ErrUnexpectedEOF), webhost.CodeUnavailable},
		{fmt.Errorf("%w: %w", mailbox.ErrUnavailable, os.ErrDeadlineExceeded), webhost.CodeUnavailable}, {mailbox.ErrBusy, webhost.CodeBusy},
		{errors.New("secret"), webhost.CodeInternal},
	} {
		r := sendRequest(newTestHost(t, webhost.Config{Mailbox: &box{err: tc.err}}), "POST", "/deliver", "x")
		if problemCode(r) != tc.code || strings.Contains(r.Body.String(), "secret") {
			t.Errorf("%v gave %d %s, want the code %s without internal details", tc.err, r.Code, r.Body, tc.code)
		}
	}
	h := newTestHost(t, webhost.Config{Mailbox: new(box), Limits: webhost.Limits{Letter: 3}})
	if r := sendRequest(h, "POST", "/deliver", "four"); problemCode(r) != webhost.CodeTooLarge {
		t.Errorf("a declared size: %d %s", r.Code, r.Body)
	}
	out := httptest.NewRecorder()
	h.ServeHTTP(out, httptest.NewRequest("POST", "/deliver", io.MultiReader(strings.NewReader("four")))) // of unknown size
	if problemCode(out) != webhost.CodeTooLarge {
		t.Errorf("an undeclared size: %d %s", out.Code, out.Body)
	}
	defer func() {
		if r := recover(); r != http.ErrAbortHandler {
			t.Errorf("an answer that breaks off ends as if it were whole: %v", r)
		}
	}()
	sendRequest(h, "POST", "/poll", "")
}

func TestTooManyAtOnce(t *testing.T) {
	t.Parallel()
	b := &box{entered: make(chan struct{}), leave: make(chan struct{})}
	h := newTestHost(t, webhost.Config{Mailbox: b, Limits: webhost.Limits{Deliveries: 1}})
	first := make(chan int)
	go func() { first <- sendRequest(h, "POST", "/deliver", "x").Code }()
	<-b.entered
	if r := sendRequest(h, "POST", "/deliver", "x"); problemCode(r) != webhost.CodeBusy || r.Header().Get("Retry-After") == "" {
		t.Errorf("a second message: %d %s", r.Code, r.Body)
	}
	close(b.leave)
	if status := <-first; status != 200 {
		t.Errorf("the first message: %d", status)
	}
}

// A client that pauses too long within its request gets status 408. The test runs a real server on in-memory connections, in
// fake time.
func TestSlowCallersEnd(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, webhost.Config{Mailbox: new(box), Limits: webhost.Limits{Grace: 5 * time.Second, Rate: 1000}})
		l := &pipeListener{conns: make(chan net.Conn), done: make(chan struct{})}
		server := &http.Server{Handler: h}
		go func() { _ = server.Serve(l) }()
		defer func() {
			server.Close()
			time.Sleep(time.Minute) // until both sides have ended
		}()
		for _, tc := range []struct {
			pause time.Duration
			want  string
		}{{time.Second, "200"}, {20 * time.Second, "408"}} {
			ours, theirs := net.Pipe()
			l.conns <- theirs
			go func() {
				_, _ = io.WriteString(ours, "POST /deliver HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nx")
				time.Sleep(tc.pause)
				_, _ = io.WriteString(ours, "x")
			}()
			head := make([]byte, 12)
			if _, err := io.ReadFull(ours, head); err != nil || string(head[9:]) != tc.want {
				t.Errorf("a pause of %v: %q, %v", tc.pause, head, err)
			}
			ours.Close()
		}
	})
}

type pipeListener struct {
	conns chan net.Conn
	done  chan struct{}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	select {
	case <-l.done:
	default:
		close(l.done)
	}
	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe"} }
