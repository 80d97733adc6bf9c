package admin

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Each node has seen users of its own. Who is asked to approve a change learns that one of them has not answered, and not that nobody
// would lose access.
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
		t.Fatalf("%+v, %v", u, err)
	}
	trial := TrialOf("acme/orders", u)
	raw, err := json.Marshal(trial)
	if err != nil || !strings.Contains(string(raw), `"missing":["b"]`) {
		t.Errorf("for programs: %s, %v", raw, err)
	}
	if u, err := askAllMembers(members, func(api.Member) (api.Usage, error) { return api.Usage{}, nil }); err != nil || len(u.missing) != 0 {
		t.Errorf("all answer: %+v, %v", u, err)
	}
	if u, err := askAllMembers(members, func(api.Member) (api.Usage, error) { return api.Usage{}, away }); u != nil || !errors.Is(err, away) {
		t.Errorf("nobody answers: %+v, %v", u, err)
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
