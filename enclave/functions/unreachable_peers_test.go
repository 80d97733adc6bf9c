package functions

import (
	"errors"
	"testing"
)

// Hosts that do not reach each other refuse what they cannot know, and run nothing twice.
func TestHostsThatDoNotReachEachOther(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3)
	c := s.deploys("p", "v1", Settings{})
	s.mu.Lock()
	s.cut["host-1"] = true
	s.mu.Unlock()
	ran := 0
	for range 3 {
		sealed, opener, err := SealCall(c.Target, s.hosts[1].host.session(), "add", args("count"))
		if err != nil {
			t.Fatal(err)
		}
		for i, want := range []error{ErrStaleSession, nil, ErrStaleSession} {
			reply, err := s.hosts[i].host.Call(t.Context(), c.Target.Project, "add", c.Target.Code, sealed)
			if err != nil {
				t.Fatal(err)
			}
			if _, err = opener.OpenReply(reply); !errors.Is(err, want) {
				t.Errorf("host %d: %v, want %v", i, err, want)
			}
		}
		ran++
	}
	if got := call(t, s.client("p", "v1"), "get", "count"); len(got) != ran+2 {
		t.Errorf("%d calls have added %s", ran, got)
	}
}
