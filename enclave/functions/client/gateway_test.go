package client

import (
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/revision"
)

// A gateway answers in place of the host. Calls, deployments and orders name its answer, and say that they may have run.
func TestClientBehindAGateway(t *testing.T) {
	t.Parallel()
	owner := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	project, err := ProjectIDOf(owner.Public().(ed25519.PublicKey), "shop")
	if err != nil {
		t.Fatal(err)
	}
	runtime := "POLICY:" + strings.Repeat("ab", 32)
	for status, want := range map[int]string{200: "web page", 301: "redirect to", 502: "gateway", 503: "gateway", 504: "gateway"} {
		front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/v1/runtime" {
				w.Header().Set(revision.Header, fmt.Sprint(wire.Speaks))
				fmt.Fprintf(w, `{"constraint":%q,"public_key":"","session":%q}`, runtime, base64.StdEncoding.EncodeToString(make([]byte, wire.IDSize)))
				return
			}
			w.Header().Set("Location", "/new")
			w.Header().Set("Content-Type", "text/html")
			w.WriteHeader(status)
			fmt.Fprint(w, "<h1>Sorry</h1>")
		}))
		c := &Client{
			Endpoint: strings.Replace(front.URL, "//", "//ada:secret@", 1), HTTP: front.Client(),
			Target: Target{RuntimeKey: append([]byte{9}, make([]byte, 31)...), Runtime: runtime, Project: project, Code: HashCode([]byte("code"))},
		}
		_, call := c.Call(t.Context(), "add", []byte("[]"))
		_, deployment := c.Deploy(t.Context(), owner, "shop", []byte("code"), 1)
		_, order := c.DeleteCopy(t.Context(), owner, "shop", "name")
		for _, err := range []error{call, deployment, order} {
			if !errors.Is(err, ErrUnknown) || strings.Count(err.Error(), "may have run") != 1 || !strings.Contains(err.Error(), want) {
				t.Errorf("status %d: %v", status, err)
			}
		}
		front.Close()
		c.HTTP = &http.Client{Transport: &http.Transport{Proxy: func(*http.Request) (*url.URL, error) { return nil, errors.New("no route") }}}
		if _, err := c.Call(t.Context(), "add", []byte("[]")); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("without an answer: %v", err)
		}
	}
}
