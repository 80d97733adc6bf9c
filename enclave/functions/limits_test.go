package functions

import (
	"crypto/ed25519"
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
)

// Each limit accepts a value of exactly its size, and refuses one byte more.
func TestExactLimits(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	d, err := client.SignDeployment(w.owner, "p", testRuntime, []byte("v"), 1)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := wire.EncodeRequest(wire.DeployMessage{Deployment: d, Code: make([]byte, client.MaxCode), Reader: wire.Speaks}, wire.OldestRuntime)
	if err != nil {
		t.Fatal(err)
	}
	maxCode := wire.MaxMessage - (len(raw) - client.MaxCode) // the bytes that a message has left for code
	for _, over := range []int{0, 1} {
		ok := over == 0
		text := func(n int) string { return strings.Repeat("x", n+over) }
		_, err := c.Call(t.Context(), "echo", args(text(client.MaxArgs-4))) // JSON adds two brackets and two quotes
		if (err == nil) != ok {
			t.Errorf("arguments %d over the limit: %v, want success only at 0", over, err)
		}
		if err := wire.CheckFunction(text(client.MaxName)); (err == nil) != ok {
			t.Errorf("a function's name %d over the limit: %v, want success only at 0", over, err)
		}
		if _, err := client.ProjectIDOf(make(ed25519.PublicKey, 32), text(client.MaxName)); (err == nil) != ok {
			t.Errorf("a project's name %d over the limit: %v, want success only at 0", over, err)
		}
		if _, err := client.SignDeployment(w.owner, "p", text(client.MaxRuntime), []byte("v"), 1); (err == nil) != ok {
			t.Errorf("a runtime %d over the limit: %v, want success only at 0", over, err)
		}
		if _, err := client.SignDeployment(w.owner, "p", testRuntime, []byte(text(client.MaxCode)), 1); (err == nil) != ok {
			t.Errorf("code %d over the limit: %v, want success only at 0", over, err)
		}
		if _, _, err := client.SealDeployment(w.target.RuntimeKey, d, make([]byte, maxCode+over)); (err == nil) != ok {
			t.Errorf("a sealed deployment %d over the limit: %v, want success only at 0", over, err)
		}
		cfg := w.cfg
		cfg.Runtime = text(client.MaxRuntime)
		if h, err := New(t.Context(), cfg); (err == nil) != ok {
			t.Errorf("a host's runtime %d over the limit: %v, want success only at 0", over, err)
		} else if h != nil {
			h.Close()
		}
		cfg = w.cfg
		cfg.Budget = engine.NewBudget(64<<20 + project.StoreBytes + 2*w.runner.Largest() - int64(over))
		if h, err := New(t.Context(), cfg); (err == nil) != ok {
			t.Errorf("a budget %d bytes short of one project: %v, want success only at 0", over, err)
		} else if h != nil {
			h.Close()
		}
	}
	// The invalid names are mostly the ASCII neighbours of the allowed ranges.
	for name, ok := range map[string]bool{"azAZ09_$": true, "`": false, "{": false, "@": false, "[": false, "/": false, ":": false, "-": false} {
		if err := wire.CheckFunction(name); (err == nil) != ok {
			t.Errorf("CheckFunction(%q) = %v, want valid: %t", name, err, ok)
		}
	}
}

func TestRoundUpToPowerOfTwo(t *testing.T) {
	t.Parallel()
	for n, want := range map[int64]int64{-1: 1, 0: 1, 1: 1, 2: 2, 3: 4, 4: 4, 5: 8, 1 << 62: 1 << 62, 1<<63 - 1: 1 << 62} {
		if got := wire.RoundUp(n); got != want {
			t.Errorf("RoundUp(%d) = %d, want %d", n, got, want)
		}
	}
}

// A correctly encrypted call with malformed contents is refused, and does not run.
func TestMalformedCalls(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t)
	w.deploy("p", "v1", 1)
	to, err := mail.ParseRecipient(w.target.RuntimeKey)
	if err != nil {
		t.Fatal(err)
	}
	large, err := wire.Codec.Marshal(wire.CallMessage{Session: w.host.currentSession(), Args: args(strings.Repeat("x", client.MaxArgs))})
	if err != nil {
		t.Fatal(err)
	}
	id, code := w.projectID("p"), client.HashCode([]byte("v1"))
	for name, body := range map[string][]byte{"nothing": nil, "text": []byte("call echo"), "arguments over the limit": large} {
		sealed, opener, err := mail.SealRequest(to, wire.CallInfo(testRuntime, wire.ProjectID(id), "echo", wire.CodeHash(code)), nil, body)
		if err != nil {
			t.Fatal(err)
		}
		reply, err := w.host.Call(t.Context(), id, "echo", code, sealed)
		if err != nil {
			t.Fatalf("%s: deliver the call: %v", name, err)
		}
		if _, err := (replyOpener{opener}).OpenReply(reply); !errors.Is(err, engine.ErrArguments) {
			t.Errorf("%s: %v, want ErrArguments", name, err)
		}
	}
	if n := w.runner.ran.Load(); n != 0 {
		t.Errorf("%d malformed calls ran, want 0", n)
	}
}
