// Package examples tests the examples. Each directory has its code in index.js and its description in README.md. The tests deploy
// the code on a function host with the production engine, and call it as mutually distrusting parties.
package examples

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions"
	fnclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/examples/conclavepass"
)

const runtime = "S:4924 PROD:1"

// fakeKeys is a fake key service.
type fakeKeys struct{ root secret.Key }

func (k fakeKeys) Key(_ context.Context, name, purpose string) (secret.Key, error) {
	return k.root.Derive(purpose+" "+name, 32)
}

// project is a deployed example.
type project struct {
	t      testing.TB
	remote *fnclient.Project
}

// startEngine starts a compiling engine whose deadlines are long enough for a slow machine.
func startEngine(t testing.TB) *engine.Engine {
	t.Helper()
	e, err := engine.New(t.Context(), engine.Config{Mode: engine.Compiler, Limits: engine.Limits{Deadline: time.Minute, LoadDeadline: time.Minute}, Code: engine.KeptCode()})
	failOnError(t, err)
	t.Cleanup(func() { _ = e.Close(context.Background()) })
	return e
}

// deployExample deploys an example in a project whose code cannot be replaced.
func deployExample(t testing.TB, example string) *project {
	t.Helper()
	code, err := os.ReadFile(filepath.Join(example, "index.js"))
	failOnError(t, err)
	root, err := secret.New([]byte(strings.Repeat("k", 32)))
	failOnError(t, err)
	host, err := functions.New(t.Context(), functions.Config{
		Keys: fakeKeys{root}, Runtime: runtime, Runner: functions.NewRunner(startEngine(t)), Files: persisttest.NewFiles(),
		NoFreshnessUnsafe: true, OpenToAnyOwner: true,
	})
	failOnError(t, err)
	t.Cleanup(func() { _ = host.Close() })
	server := httptest.NewServer(host.Handler())
	t.Cleanup(server.Close)
	public, owner, err := ed25519.GenerateKey(nil)
	failOnError(t, err)
	id, err := fnclient.ProjectIDOf(public, "example")
	failOnError(t, err)
	client := &fnclient.Client{Endpoint: server.URL, Target: fnclient.Target{
		RuntimeKey: host.PublicKey(), Runtime: runtime, Project: id, Code: fnclient.HashCode(code), Promise: fnclient.DataSealed,
		NoFreshnessUnsafe: true,
	}}
	_, err = client.DeployWith(t.Context(), owner, "example", code, 1, fnclient.Settings{Data: fnclient.DataSealed})
	failOnError(t, err)
	return &project{t, &fnclient.Project{Client: client}}
}

func failOnError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// mustCall calls a function that must succeed and decodes its result into a T.
func mustCall[T any](p *project, function string, args ...any) (result T) {
	p.t.Helper()
	if err := p.remote.Call(p.t.Context(), function, args, &result); err != nil {
		p.t.Fatalf("%s%v: %v", function, args, err)
	}
	return result
}

// wantResult compares a function's result, as JSON.
func (p *project) wantResult(result, function string, args ...any) {
	p.t.Helper()
	var got json.RawMessage
	if err := p.remote.Call(p.t.Context(), function, args, &got); err != nil || string(got) != result {
		p.t.Errorf("%s%v = %s, %v; want %s", function, args, got, err, result)
	}
}

// wantException checks that a call throws an exception whose message contains words.
func (p *project) wantException(words, function string, args ...any) {
	p.t.Helper()
	var got json.RawMessage
	err := p.remote.Call(p.t.Context(), function, args, &got)
	refusal, ok := errors.AsType[*fnclient.CallError](err)
	if !ok || refusal.Code != fnclient.CodeScript || !strings.Contains(refusal.Message, words) {
		p.t.Errorf("%s%v = %s, %v; want an exception with %q", function, args, got, err, words)
	}
}

// memoryHost is an engine.Host that keeps its data in a map.
type memoryHost struct {
	kv  map[string][]byte
	key byte
}

func (s *memoryHost) KVGet(_ context.Context, k string) ([]byte, bool, error) {
	v, ok := s.kv[k]
	return v, ok, nil
}
func (s *memoryHost) KVPut(_ context.Context, k string, v []byte) error { s.kv[k] = v; return nil }
func (s *memoryHost) KVDelete(_ context.Context, k string) error        { delete(s.kv, k); return nil }
func (s *memoryHost) KVList(context.Context, string, int) ([]string, error) {
	return nil, errors.New("not used")
}
func (s *memoryHost) ProjectKey(context.Context) ([]byte, error) {
	return bytes.Repeat([]byte{s.key}, 32), nil
}
func (s *memoryHost) Random(p []byte) error { _, err := rand.Read(p); return err }
func (s *memoryHost) Now() time.Time        { return time.Unix(1_800_000_000, 0) }

func tokenOf(user string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(user))) }

// TestConclavePass runs the webpack bundle, and the module it was made of, unchanged.
func TestConclavePass(t *testing.T) {
	t.Parallel()
	e := startEngine(t)
	source, err := os.ReadFile("conclavepass/src/index.js")
	if err != nil {
		t.Fatal(err)
	}
	for name, code := range map[string][]byte{"bundle": conclavepass.Bundle, "source": source} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p, err := e.Load(t.Context(), engine.Bundle{Code: code})
			if err != nil {
				t.Fatal(err)
			}
			if got := p.Exports(); !slices.Equal(got, []string{"addEntry", "get", "query", "remove"}) {
				t.Errorf("exports %q; want addEntry, get, query and remove", got)
			}
			exercisePasswordManager(t, p)
		})
	}
}

func exercisePasswordManager(t *testing.T, p *engine.Program) {
	s := &memoryHost{kv: map[string][]byte{}, key: 1}
	call := func(fn string, args ...any) (string, error) {
		b, err := json.Marshal(args)
		if err != nil {
			t.Fatal(err)
		}
		res, err := p.Call(t.Context(), fn, b, s)
		return string(res.Value), err
	}
	want := func(want, fn string, args ...any) {
		t.Helper()
		if got, err := call(fn, args...); err != nil || got != want {
			t.Errorf("%s%v = %s, %v; want %s", fn, args, got, err, want)
		}
	}
	refused := func(text, fn string, args ...any) {
		t.Helper()
		got, err := call(fn, args...)
		if e, ok := errors.AsType[*engine.ScriptError](err); !ok || !strings.Contains(e.Message, text) {
			t.Errorf("%s%v = %s, %v; want an exception with %q", fn, args, got, err, text)
		}
	}
	ada, bob := tokenOf("ada"), tokenOf("bob")
	entry := func(url, password string) map[string]string {
		return map[string]string{"url": url, "description": "my " + url, "username": "ada", "password": password}
	}
	want(`[]`, "query", ada, "master", "")
	want(`"ok"`, "addEntry", ada, "master", entry("https://one.example", "pa55-one"))
	want(`"ok"`, "addEntry", ada, "master", entry("https://two.example", "pa55-two"))
	want(`"ok"`, "addEntry", bob, "other", entry("https://one.example", "pa55-bob"))
	want(`{"url":"https://one.example","description":"my https://one.example","username":"ada","password":"pa55-one"}`, "get", ada, "master", "https://one.example")
	want(`[{"url":"https://two.example","description":"my https://two.example","username":"ada","password":""}]`, "query", ada, "master", "two")
	want(`null`, "get", ada, "master", "https://three.example")

	refused("wrong password", "get", ada, "Master", "https://one.example")
	refused("wrong password", "addEntry", ada, "x", entry("https://four.example", "p"))
	refused("password is needed", "query", ada, "", "")
	refused("user token", "query", "../"+ada, "master", "")
	refused("an entry has", "addEntry", ada, "master", map[string]any{"url": 1})
	refused("an entry has", "addEntry", ada, "master")

	// Stored records are encrypted with a fresh nonce, and are bound to their user and to the project key.
	record := bytes.Clone(s.kv["passwords/"+ada])
	for _, v := range s.kv {
		if len(s.kv) != 2 || bytes.Contains(v, []byte("pa55")) || bytes.Contains(v, []byte("example")) {
			t.Fatalf("the store has %d records; want 2, and no plaintext in them", len(s.kv))
		}
	}
	want(`"ok"`, "addEntry", ada, "master", entry("https://two.example", "pa55-two"))
	if bytes.Equal(record[:12], s.kv["passwords/"+ada][:12]) {
		t.Error("a nonce was used twice")
	}
	s.kv["passwords/"+bob] = record // the host moves a record
	refused("wrong password", "query", bob, "master", "")
	s.key = 2
	refused("wrong password", "query", ada, "master", "")
	s.key = 1
	want(`"ok"`, "remove", ada, "master", "https://one.example")
	want(`null`, "get", ada, "master", "https://one.example")
	s.kv["passwords/"+ada] = []byte("short")
	refused("wrong password", "query", ada, "master", "")
}
