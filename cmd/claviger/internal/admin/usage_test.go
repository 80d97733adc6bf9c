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
	u, err := askAllMembers(members, func(m api.Member) (api.Usage, error) {
		if m.Slot == "b" {
			return api.Usage{}, away
		}
		return api.Usage{}, nil
	})
	if !errors.Is(err, away) || u == nil {
		t.Fatalf("node b does not answer: got %+v, %v; want the partial usage and the node's error", u, err)
	}
	trial := TrialOf("acme/orders", u)
	raw, err := json.Marshal(trial)
	if err != nil || !strings.Contains(string(raw), `"missing":["b"]`) {
		t.Errorf("the preview as JSON = %s, %v; want node b listed as missing", raw, err)
	}
	if u, err := askAllMembers(members, func(api.Member) (api.Usage, error) { return api.Usage{}, nil }); err != nil || len(u.missing) != 0 {
		t.Errorf("all nodes answer: got %+v, %v; want no missing node", u, err)
	}
	if u, err := askAllMembers(members, func(api.Member) (api.Usage, error) { return api.Usage{}, away }); u != nil || !errors.Is(err, away) {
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
