package node

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

func readRecent(t *testing.T, r *recentDecisions) (text string, lists struct{ Releases, Refusals []decision }) {
	t.Helper()
	w := httptest.NewRecorder()
	r.withRecentRoute(http.NotFoundHandler()).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/recent", nil))
	if err := json.Unmarshal(w.Body.Bytes(), &lists); err != nil {
		t.Fatal(err)
	}
	return w.Body.String(), lists
}

// On hardware, the host must not learn which keys are asked for, or which clause has failed.
func TestRecentHidesNamesFromTheHost(t *testing.T) {
	t.Parallel()
	var r recentDecisions
	req := &api.KeyRequest{Name: "hidden-name", Constraint: "hidden-constraint", Purpose: "hidden-purpose"}
	denied := api.NewProblem(api.CodePolicyDenied, "hidden-detail")
	denied.Stage, denied.Failures = "hidden-stage", []api.Failure{{Clause: "hidden-clause", Want: "hidden-want", Got: "hidden-got"}}
	r.add(decision{From: "10.0.0.1:1"}, req, nil)
	r.add(decision{From: "10.0.0.2:2"}, req, denied)
	text, got := readRecent(t, &r)
	if strings.Contains(text, "hidden") || len(got.Releases) != 1 || len(got.Refusals) != 1 || got.Refusals[0].Code != api.CodePolicyDenied {
		t.Errorf("/recent = %s, want one release and one denial, without names or details", text)
	}
}

func TestRecentIsBounded(t *testing.T) {
	t.Parallel()
	r := recentDecisions{simulated: true}
	r.add(decision{}, &api.KeyRequest{Name: strings.Repeat("x", 1<<20)}, api.NewProblem(api.CodeTooLarge, strings.Repeat("x", 1<<20)))
	for i := range 1000 {
		r.add(decision{}, &api.KeyRequest{Name: fmt.Sprint(i)}, nil)
	}
	text, got := readRecent(t, &r)
	if len(got.Releases) != maxRecent || got.Releases[maxRecent-1].Key != "999" || len(got.Refusals) != 1 || len(text) > 4096 {
		t.Errorf("/recent = %.5000s, want only the newest releases and one shortened refusal", text)
	}
}

// On a simulated node, /recent explains a key release, a denial by a constraint, and a handshake with relayed evidence.
func TestRecentOfANode(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	n := s.startNodes("a")[0]
	c := s.newAppClient(s.apiEndpoints()...)
	s.mustGetKey(c)
	other := api.KeyRequest{Constraint: "C:" + strings.Repeat("ab", 32), Name: "other", Purpose: "aes-256", Newest: true}
	if _, _, err := c.Key(t.Context(), other); err == nil {
		t.Fatal("the key of other code was released")
	}
	relayed := s.attesterFor(s.launchEnclave("relay", sim.App("relay")))
	forger, err := client.New(client.Config{ClusterID: s.pins.ClusterID, Endpoints: s.apiEndpoints(), Root: n.cfg.Root, Clock: s.clock, Net: s.dialNode,
		Attest: func(ctx context.Context, _ [64]byte) (ratls.Evidence, error) { return relayed(ctx, [64]byte{1}) }})
	if err != nil {
		t.Fatal(err)
	}
	defer forger.Close()
	if _, _, err := forger.Key(t.Context(), other); err == nil {
		t.Fatal("evidence of another channel got a key")
	}
	waitUntil(t, "the handshake is recorded", func() bool { _, got := readRecent(t, &n.recent); return len(got.Refusals) > 1 })
	text, got := readRecent(t, &n.recent)
	denied, forged := got.Refusals[0], got.Refusals[1]
	if len(got.Releases) != 1 {
		t.Fatalf("/recent has %d releases, want 1: %s", len(got.Releases), text)
	}
	if got.Releases[0].From == "" {
		t.Errorf("the release has no client address: %s", text)
	}
	if denied.Code != api.CodePolicyDenied {
		t.Errorf("code of the denial = %q, want CodePolicyDenied", denied.Code)
	}
	if denied.Key != "other" {
		t.Errorf("key name of the denial = %q, want \"other\"", denied.Key)
	}
	if !strings.Contains(denied.Reason, "want") {
		t.Errorf("reason of the denial = %q, want it to name the expected value", denied.Reason)
	}
	if forged.Code != api.CodeEvidenceRefused {
		t.Errorf("code for relayed evidence = %q, want CodeEvidenceRefused", forged.Code)
	}
	if forged.Stage != "binding" {
		t.Errorf("stage for relayed evidence = %q, want \"binding\"", forged.Stage)
	}
	if forged.From == "" {
		t.Errorf("the refusal of relayed evidence has no client address: %s", text)
	}
	if want := (refusedBuild{Build: appImage.Constraint(), Unlisted: true}); denied.refusedBuild != want || forged.Build != "" {
		t.Errorf("want the build %+v in the first refusal only: %s", want, text)
	}

	// The same denial of genuine evidence names no build on hardware, and neither does a denial of a changed quote.
	genuine, err := s.attesterFor(s.launchEnclave("app", appImage))(t.Context(), [64]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	changed := slices.Clone(genuine.Quote)
	changed[120] ^= 1 // in MRENCLAVE
	for _, c := range []struct {
		simulated, named bool
		quote            []byte
	}{{true, true, genuine.Quote}, {false, false, genuine.Quote}, {true, false, changed}} {
		service := recordingService{recent: &recentDecisions{simulated: c.simulated}, judge: n.gate.judge}
		ev := api.Evidence{Quote: c.quote, Collateral: genuine.Collateral}
		service.recordOutcome(t.Context(), ev, "key", other.Constraint, "db", api.NewProblem(api.CodePolicyDenied, ""))
		if text, _ := readRecent(t, service.recent); strings.Contains(text, `"build"`) != c.named {
			t.Errorf("simulated %v, want a build %v: %s", c.simulated, c.named, text)
		}
	}
}
