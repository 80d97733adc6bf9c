// Package examples tests the examples: index.js in a directory is the code, and docs/examples has its page. Each is deployed on a function
// host with the production engine, and called as by people who do not know each other.
package examples

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
)

const runtime = "S:4924 PROD:1"

// keys stands for the key service.
type keys struct{ root secret.Key }

func (k keys) Key(_ context.Context, name, purpose string) (secret.Key, error) {
	return k.root.Derive(purpose+" "+name, 32)
}

// project is a deployed example.
type project struct {
	t      testing.TB
	remote *functions.Project
}

// start starts the engine.
func start(t testing.TB) *engine.Engine {
	t.Helper()
	e, err := engine.New(t.Context(), engine.Config{Mode: engine.Compiler, Limits: engine.Limits{Deadline: time.Minute, LoadDeadline: time.Minute}, Code: engine.KeptCode()})
	must(t, err)
	t.Cleanup(func() { _ = e.Close(context.Background()) })
	return e
}

// deploy deploys an example in a project that takes no other code.
func deploy(t testing.TB, example string) *project {
	t.Helper()
	code, err := os.ReadFile(filepath.Join(example, "index.js"))
	must(t, err)
	root, err := secret.New([]byte(strings.Repeat("k", 32)))
	must(t, err)
	host, err := functions.New(t.Context(), functions.Config{
		Keys: keys{root}, Runtime: runtime, Runner: functions.NewRunner(start(t)), Files: persisttest.NewFiles(),
		NoFreshnessUnsafe: true, OpenToAnyOwner: true,
	})
	must(t, err)
	t.Cleanup(func() { _ = host.Close() })
	server := httptest.NewServer(host.Handler())
	t.Cleanup(server.Close)
	public, owner, err := ed25519.GenerateKey(nil)
	must(t, err)
	id, err := functions.ProjectIDOf(public, "example")
	must(t, err)
	client := &functions.Client{Endpoint: server.URL, Target: functions.Target{
		RuntimeKey: host.PublicKey(), Runtime: runtime, Project: id, Code: functions.HashCode(code), Promise: functions.DataSealed,
	}}
	_, err = client.DeployWith(t.Context(), owner, "example", code, 1, functions.Settings{Data: functions.DataSealed})
	must(t, err)
	return &project{t, &functions.Project{Client: client}}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// call calls a function that must succeed and decodes its result into a T.
func call[T any](p *project, function string, args ...any) (result T) {
	p.t.Helper()
	if err := p.remote.Call(p.t.Context(), function, args, &result); err != nil {
		p.t.Fatalf("%s%v: %v", function, args, err)
	}
	return result
}

// want compares a function's result, as JSON.
func (p *project) want(result, function string, args ...any) {
	p.t.Helper()
	var got json.RawMessage
	if err := p.remote.Call(p.t.Context(), function, args, &got); err != nil || string(got) != result {
		p.t.Errorf("%s%v = %s, %v; want %s", function, args, got, err, result)
	}
}

// refused makes a call to which the function must object with these words.
func (p *project) refused(words, function string, args ...any) {
	p.t.Helper()
	var got json.RawMessage
	err := p.remote.Call(p.t.Context(), function, args, &got)
	refusal, ok := errors.AsType[*functions.CallError](err)
	if !ok || refusal.Code != functions.CodeScript || !strings.Contains(refusal.Message, words) {
		p.t.Errorf("%s%v = %s, %v; want an exception with %q", function, args, got, err, words)
	}
}
