package admin

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Each node knows only the workloads that it has served. If a node does not answer, the preview of a change must name that node, or
// the approver would conclude that no workload loses access.
func TestTrialNamesNodesThatDidNotAnswer(t *testing.T) {
	t.Parallel()
	members := []api.Member{{Slot: "a"}, {Slot: "b"}, {Slot: "c"}}
	away := errors.New("away")
	answers := make([]api.Usage, len(members))
	u, err := mergeAnswers(members, answers, []error{nil, away, nil})
	if !errors.Is(err, away) || u == nil {
		t.Fatalf("node b does not answer: got %+v, %v; want the partial usage and the node's error", u, err)
	}
	trial := groupWorkloads("acme/orders", u)
	raw, err := json.Marshal(trial)
	if err != nil || !strings.Contains(string(raw), `"missing":["b"]`) {
		t.Errorf("the preview as JSON = %s, %v; want node b listed as missing", raw, err)
	}
	if u, err := mergeAnswers(members, answers, []error{nil, nil, nil}); err != nil || len(u.missing) != 0 {
		t.Errorf("all nodes answer: got %+v, %v; want no missing node", u, err)
	}
	if u, err := mergeAnswers(members, answers, []error{away, away, away}); u != nil || !errors.Is(err, away) {
		t.Errorf("no node answers: got %+v, %v; want only an error", u, err)
	}
}

func TestNarrowerCertificatesAreNotCalledHarmless(t *testing.T) {
	old := &govern.Document{Certificates: &govern.Certificates{DNS: []string{"shop.example"}}}
	for _, tc := range []struct {
		name         string
		certificates *govern.Certificates
		want         bool
	}{
		{"no certificates", nil, true},
		{"another name", &govern.Certificates{DNS: []string{"web.example"}}, true},
		{"one more name", &govern.Certificates{DNS: []string{"shop.example", "web.example"}}, false},
	} {
		if got := narrowsKeyRules(old, &govern.Document{Certificates: tc.certificates}); got != tc.want {
			t.Errorf("%s: counts as narrower = %t, want %t", tc.name, got, tc.want)
		}
	}
}

func TestTrialSaysWhenItMayBeIncomplete(t *testing.T) {
	t.Parallel()
	pod := func(id string) govern.Alternative {
		return govern.Alternative{TDX: &govern.TDX{MRTD: "aa", ConfigID: id}}
	}
	old := &govern.Document{Allow: []govern.Alternative{pod("01"), pod("02")}}
	sawPod := func(id string) *api.Usage {
		return &api.Usage{
			Uses:     []api.PolicyUse{{Build: api.Build{TEE: "tdx", Measurement: "aa"}}},
			Evidence: []api.PolicyWitness{{Build: api.Build{TEE: "tdx", Measurement: "aa", ConfigID: id}}},
		}
	}
	for _, c := range []struct {
		name  string
		usage *api.Usage
		want  int
	}{
		{"the second node has forgotten", mergeUsage(&api.Usage{}, &api.Usage{Forgotten: true}), 1},
		{"a truncated list", &api.Usage{More: 1}, 1},
		{"only the pod that stays was seen", sawPod("01"), 1},
		{"the revoked pod was seen", sawPod("02"), 0},
	} {
		trial := TrialOf(old, &govern.Document{Allow: old.Allow[:1]}, &clusterUsage{Usage: c.usage})
		if len(trial.Incomplete) != c.want {
			t.Errorf("%s: incomplete = %q, want %d reasons", c.name, trial.Incomplete, c.want)
		}
	}
}

// A record has no signer, so it contradicts no entry for one. That must not give the build such an entry's name.
func TestBuildIsNotNamedAfterASigner(t *testing.T) {
	t.Parallel()
	listed, other := strings.Repeat("a1", 32), strings.Repeat("b2", 32)
	d := &govern.Document{Allow: []govern.Alternative{
		{Name: "vendor", SGX: &govern.SGX{Signer: strings.Repeat("c3", 32)}},
		{Name: "orders-1", SGX: &govern.SGX{Enclave: listed}},
	}}
	for measurement, want := range map[string]string{listed: "orders-1", other: ""} {
		if got := NameIn(d, api.Build{TEE: "sgx", Measurement: measurement}); got != want {
			t.Errorf("the build %.8s has the name %q, want %q", measurement, got, want)
		}
	}
}
