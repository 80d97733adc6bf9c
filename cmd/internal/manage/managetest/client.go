// Package managetest is a bare client of the management API, for tests of its servers.
package managetest

import (
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/manageapi"
)

// Client sends requests with one key.
type Client struct {
	Address string
	Key     string // public, in hex
	t       testing.TB
	http    *http.Client
}

// NewClient makes a new key if key is nil.
func NewClient(t testing.TB, address string, key ed25519.PrivateKey) *Client {
	if key == nil {
		_, key, _ = ed25519.GenerateKey(nil)
	}
	certificate, err := manageapi.Certificate(key)
	if err != nil {
		t.Fatal(err)
	}
	transport := &http.Transport{TLSClientConfig: &tls.Config{ServerName: manageapi.ServerName, NextProtos: []string{"http/1.1"}, Certificates: []tls.Certificate{certificate}, InsecureSkipVerify: true}}
	t.Cleanup(transport.CloseIdleConnections)
	return &Client{address, fmt.Sprintf("%x", key.Public()), t, &http.Client{Transport: transport, Timeout: time.Minute}}
}

// Do sends a request such as "GET /status", with a JSON body unless message is nil.
func (c *Client) Do(route string, message any) (code int, body []byte, err error) {
	if message != nil {
		body, _ = json.Marshal(message)
	}
	method, path, _ := strings.Cut(route, " ")
	request, err := http.NewRequestWithContext(c.t.Context(), method, "https://"+c.Address+path, bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	response, err := c.http.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	body, err = io.ReadAll(response.Body)
	return response.StatusCode, body, err
}

// Want fails the test unless the response has a code and contains a text.
func (c *Client) Want(code int, text, route string, message any) []byte {
	c.t.Helper()
	got, body, err := c.Do(route, message)
	if err != nil || got != code || !bytes.Contains(body, []byte(text)) {
		c.t.Fatalf("%s: %d %.500q, %v; want %d %q", route, got, body, err, code, text)
	}
	return body
}

// Get decodes the response of a route.
func (c *Client) Get(path string, v any) {
	c.t.Helper()
	if err := json.Unmarshal(c.Want(http.StatusOK, "", "GET "+path, nil), v); err != nil {
		c.t.Fatal(err)
	}
}

// Stage sends pairs of name and content. It expects success if refusal is empty.
func (c *Client) Stage(refusal string, pairs ...string) {
	c.t.Helper()
	stage, code := manageapi.Stage{Files: map[string][]byte{}}, http.StatusOK
	for i := 0; i < len(pairs); i += 2 {
		stage.Files[pairs[i]] = []byte(pairs[i+1])
	}
	if refusal != "" {
		code = http.StatusConflict
	}
	c.Want(code, refusal, "POST "+manageapi.StagePath, stage)
}

// WantShutOut checks that the key fails on its open connection, and in a new handshake.
func (c *Client) WantShutOut() {
	c.t.Helper()
	if code, _, err := c.Do("GET /healthz", nil); err == nil && code != http.StatusForbidden {
		c.t.Fatalf("the open connection answers %d", code)
	}
	c.http.CloseIdleConnections()
	if code, _, err := c.Do("GET /healthz", nil); err == nil {
		c.t.Fatalf("a new connection answers %d", code)
	}
}

// Await repeats a GET until the response contains a text.
func (c *Client) Await(path, text string) {
	c.t.Helper()
	for end := time.Now().Add(2 * time.Minute); ; <-time.After(50 * time.Millisecond) {
		if _, body, err := c.Do("GET "+path, nil); err == nil && bytes.Contains(body, []byte(text)) {
			return
		} else if time.Now().After(end) {
			c.t.Fatalf("%s: %.2000s, %v; want %q", path, body, err, text)
		}
	}
}

// AwaitState returns the status once the daemon is in a state.
func (c *Client) AwaitState(state manageapi.State) (s manageapi.Status) {
	c.t.Helper()
	c.Await(manageapi.StatusPath, fmt.Sprintf(`"state":%q`, state))
	c.Get(manageapi.StatusPath, &s)
	return s
}
