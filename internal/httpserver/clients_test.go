package httpserver

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestCutResponseNeverLooksComplete(t *testing.T) {
	for _, protocol := range []string{"HTTP/1.0", "HTTP/1.1"} {
		synctest.Test(t, func(t *testing.T) {
			sent := make(chan error, 1)
			l, stop := startServer(t, Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				sent <- Send(w, http.StatusOK, "text/plain", make([]byte, 1<<20))
			})})
			defer stop()
			conn := l.dial("client")
			defer conn.Close()
			fmt.Fprintf(conn, "GET / %s\r\nHost: server\r\n\r\n", protocol)
			response, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err != nil {
				t.Fatal(err)
			}
			if <-sent == nil {
				t.Errorf("%s: Send has succeeded for a client that does not read", protocol)
			}
			if _, err := io.ReadAll(response.Body); !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("%s: the cut body ends with %v, want ErrUnexpectedEOF", protocol, err)
			}
			if hasLength := response.ContentLength >= 0; hasLength != (protocol == "HTTP/1.0") {
				t.Errorf("%s: Content-Length is %d", protocol, response.ContentLength)
			}
		})
	}
}

// The client sends its body only after 100 Continue, and reads nothing while it sends.
func TestClientThatExpectsContinueGetsItsRefusal(t *testing.T) {
	const size = 1 << 20
	for _, readFirst := range []int64{0, Own} {
		synctest.Test(t, func(t *testing.T) {
			l, stop := startServer(t, Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.CopyN(io.Discard, r.Body, readFirst)
				DiscardBody(w, r)
				Refuse(w, http.StatusForbidden, "denied", "")
			})})
			defer stop()
			conn := l.dial("client")
			defer conn.Close()
			began := time.Now()
			fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: server\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n", size)
			replies := bufio.NewReader(conn)
			response, err := http.ReadResponse(replies, nil)
			if err == nil && readFirst > 0 {
				if _, err := io.WriteString(conn, strings.Repeat("x", size)); err != nil {
					t.Fatalf("the upload after %s: %v", response.Status, err)
				}
				response, err = http.ReadResponse(replies, nil)
			}
			if err != nil {
				t.Fatal(err)
			}
			if response.StatusCode != http.StatusForbidden || time.Since(began) > 0 {
				t.Errorf("after reading %d bytes: %s after %v, want 403 at once", readFirst, response.Status, time.Since(began))
			}
		})
	}
}

func TestRestOfAMalformedBodyIsNoRequest(t *testing.T) {
	for name, flushes := range map[string]bool{"reply after the handler": false, "flushed reply": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, stop := startServer(t, Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if r.URL.Path != "/" {
						t.Errorf("the server has taken a part of the body as a request for %s", r.URL.Path)
					}
					_, _ = io.Copy(io.Discard, r.Body)
					Refuse(w, http.StatusBadRequest, "malformed", "")
					if flushes {
						_ = http.NewResponseController(w).Flush()
					}
				})})
				defer stop()
				conn := l.dial("client")
				defer conn.Close()
				fmt.Fprint(conn, "POST / HTTP/1.1\r\nHost: server\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nmalformed trailer\r\n"+
					"GET /hidden HTTP/1.1\r\nHost: server\r\n\r\n")
				replies, err := io.ReadAll(conn)
				if n := strings.Count(string(replies), "HTTP/1.1 400"); err != nil || n != 1 {
					t.Errorf("%d replies and the error %v, want one reply", n, err)
				}
			})
		})
	}
}

func TestHalfClosedRequestGetsAFreeSlot(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	handler := InTurns(http.NotFoundHandler())
	for range 50 { // select chooses at random
		response := httptest.NewRecorder()
		handler.ServeHTTP(response, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
		if response.Code != http.StatusNotFound {
			t.Fatalf("got %d, want the handler's 404", response.Code)
		}
	}
}
