package gateway

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// Do follows a redirect only if it keeps the method. Otherwise Explain reports the redirect, without the password or the query's token.
func TestRedirectsKeepTheMethodOrAreNamed(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if status, err := strconv.Atoi(r.URL.Path[1:]); err == nil {
			http.Redirect(w, r, "/new?token=secret", status)
			return
		}
		w.Header().Set("Method", r.Method)
	}))
	defer server.Close()
	for _, c := range []struct {
		method, status string
		follows        bool
	}{{"GET", "301", true}, {"POST", "301", false}, {"POST", "302", false}, {"POST", "303", false}, {"POST", "307", true}, {"POST", "308", true}} {
		r, err := NewRequest(t.Context(), c.method, strings.Replace(server.URL, "//", "//ada:secret@", 1)+"/"+c.status, strings.NewReader("call"))
		if err != nil {
			t.Fatal(err)
		}
		res, err := Do(server.Client(), r)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		arrived, text := res.Header.Get("Method"), Explain(res)
		if c.follows {
			if arrived != c.method {
				t.Errorf("%v: the target got the method %q, want %s", c, arrived, c.method)
			}
			continue
		}
		if arrived != "" {
			t.Errorf("%v: the target got the method %q, want no request", c, arrived)
		}
		if !strings.Contains(text, "redirect to") {
			t.Errorf("%v: Explain = %q, want it to name the redirect", c, text)
		}
		if strings.Contains(text, "secret") {
			t.Errorf("%v: Explain = %q, want no secret in it", c, text)
		}
	}
}

type broken struct{}

func (broken) RoundTrip(*http.Request) (*http.Response, error) { return nil, io.ErrUnexpectedEOF }

func TestErrorsHaveNoPassword(t *testing.T) {
	for _, login := range []string{"ada:secret", "secret", "ada:secret/x", "ada:1/secret", "ada:secret#x", "ada:%secret", "ada:x@secret", "ada:x secret"} {
		r, err := NewRequest(t.Context(), http.MethodPost, "http://"+login+"@fn.example", nil)
		if err == nil {
			_, err = Do(&http.Client{Transport: broken{}}, r)
		}
		if err == nil || strings.Contains(err.Error(), "secret") || !strings.Contains(err.Error(), "fn.example") {
			t.Errorf("login %s: %v, want an error with the host and without the password", login, err)
		}
	}
}

func TestConcurrentRequestsKeepTheirConnections(t *testing.T) {
	const callers = 8
	var arrived sync.WaitGroup
	var addresses sync.Map
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		addresses.Store(r.RemoteAddr, true)
		arrived.Done()
		arrived.Wait()
	}))
	defer server.Close()
	for range 3 {
		var calling sync.WaitGroup
		arrived.Add(callers)
		for range callers {
			calling.Go(func() {
				r, _ := NewRequest(t.Context(), http.MethodGet, server.URL, nil)
				if res, err := Do(nil, r); err != nil {
					t.Error(err)
				} else {
					res.Body.Close()
				}
			})
		}
		calling.Wait()
	}
	connections := 0
	for range addresses.Range {
		connections++
	}
	if connections != callers {
		t.Errorf("%d connections for %d callers", connections, callers)
	}
}
