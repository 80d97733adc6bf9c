package functions

import (
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// A host that has just joined is found, also when somebody has asked for another one a moment ago.
func TestNewHostsAreFound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.deploys("p", "v1", Settings{})
		for range 2 {
			gone := s.host0().window.ids
			gone.me = memberID{1}
			if refused, ours := s.host0().use(t.Context(), gone.next().id, wire.NewInvocation(), true); refused == nil || !ours {
				t.Errorf("the session of a host that is gone: %v, %v", refused, ours)
			}
			if refused, _ := s.host0().use(t.Context(), s.join().host.session(), wire.NewInvocation(), true); refused != nil {
				t.Errorf("the session of a new host: %v", refused)
			}
		}
	})
}

// A host that is stopped right after its successor has started sends its callers there.
func TestLeavingForANewHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		next := s.join()
		s.host0().Leave(t.Context())
		if s.host0().session(t.Context()) != next.host.session() {
			t.Error("the host ends, and its callers have its session")
		}
	})
}
