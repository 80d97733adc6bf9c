package console

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func enclaveEntry(name, hexByte string) govern.Alternative {
	return govern.Alternative{Name: name, SGX: &govern.SGX{Enclave: strings.Repeat(hexByte, 32)}}
}

// historyOf returns the complete history of a policy that has allowed these lists of entries, in this order.
func historyOf(lists ...[]govern.Alternative) buildmatch.History {
	h := buildmatch.History{Policy: &api.Policy{Name: "acme/orders", Epoch: 1}}
	for _, entries := range lists {
		h.Policy.Accepted++
		h.Policy.Steps = append(h.Policy.Steps, api.PolicyStep{})
		h.Events = append(h.Events, govern.Event{Number: h.Policy.Accepted, Statement: &govern.Statement{Document: &govern.Document{Allow: entries}}})
	}
	return h
}

// The console suggests 'policy allow' for a refused build only if that command is both safe and sufficient.
func TestAllowIsSuggestedOnlyIfSafeAndSufficient(t *testing.T) {
	t.Parallel()
	listed := strings.Repeat("a1", 32)
	build := "C:" + strings.Repeat("b2", 32) + " SEC:STALE"
	history := historyOf([]govern.Alternative{enclaveEntry("", "a1")}, nil)
	allowCommand := func(e event) string {
		explainRefusal(&e, history, " --sim w.json")
		return e.Command
	}
	e := event{Code: "policy_denied", Policy: "acme/orders", Build: build, Unlisted: true}
	if got, want := allowCommand(e), "claviger policy allow acme/orders '"+build+"' --key YOUR_KEY --sim w.json"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	for name, change := range map[string]func(*event){
		"another fault":     func(e *event) { e.Unlisted = false },
		"refused evidence":  func(e *event) { e.Code = "evidence_refused" },
		"a revoked build":   func(e *event) { e.Build = "C:" + listed },
		"shell syntax":      func(e *event) { e.Build += "; echo other" },
		"a signer":          func(e *event) { e.Build = "S:" + strings.Repeat("c3", 32) + " PROD:1" },
		"an unknown kernel": func(e *event) { e.Build = "SNP:" + strings.Repeat("d4", 48) },
	} {
		changed := e
		change(&changed)
		if got := allowCommand(changed); got != "" {
			t.Errorf("%s: got the command %q, want none", name, got)
		}
	}
}

// The host can forge a node's list of refusals. So the console shows its details only on the simulator, and never takes a policy name
// or a command from it.
func TestHostCannotSuggestABuild(t *testing.T) {
	t.Parallel()
	forged := func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"slot": "a", "refusals": [{"time": "2026-01-01T00:00:00Z", "code": "policy_denied", "build": "forged-build",
			"unlisted": true, "key": "forged-key", "constraint": "forged-id", "reason": "forged-reason", "policy": "own-name", "command": "own-command"}]}`)
	}
	for _, simulated := range []bool{false, true} {
		nodes := &adminClient{addresses: []string{"http://node"}, client: http.Client{Transport: fakeTransport{"node": forged}}}
		r := &consoleReader{nodes: nodes, hosts: &adminClient{}, simulated: simulated}
		answer, err := r.getRecent(httptest.NewRequest(http.MethodGet, "/data/recent", nil))
		if err != nil {
			t.Fatal(err)
		}
		raw, err := json.Marshal(answer)
		if err != nil {
			t.Fatal(err)
		}
		text := string(raw)
		if !strings.Contains(text, "policy_denied") || strings.Contains(text, "forged") != simulated || strings.Contains(text, "own-") {
			t.Errorf("simulated %v: got %s; want the refusal, its details only on the simulator, and never its policy or command", simulated, text)
		}
	}
}
