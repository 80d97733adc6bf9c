package examples

import (
	"testing"
)

type session struct{ Session, Secret string }

func TestIntersection(t *testing.T) {
	t.Parallel()
	p := deployExample(t, "private-set-intersection")
	s := mustCall[session](p, "open", []string{"ada@example.org", " Zo\u00eb", "eve@example.org"}, 4)
	p.wantResult(`{"most":4,"entries":3,"joined":false}`, "look", s.Session)
	p.wantResult(`{"joined":false}`, "result", s.Session, s.Secret)

	// The agreed size is enforced, because a party that could submit a whole dictionary would learn the other's list.
	p.wantException("up to 4 entries", "join", s.Session, []string{"a", "b", "c", "d", "e"})
	p.wantException("strings only", "join", s.Session, []any{1})
	p.wantException("empty entry", "join", s.Session, []string{" "})
	p.wantException("at least one", "join", s.Session, []string{})

	// Each party gets the common entries in its own spelling, even if their Unicode normalization differs.
	p.wantResult("[\"Zoe\u0308\",\"eve@example.org\"]", "join", s.Session, []string{"Zoe\u0308", "eve@example.org", "eve@example.org ", "dan@example.org"})
	p.wantException("has joined", "join", s.Session, []string{"ada@example.org"}) // no second try
	p.wantException("only the party", "result", s.Session, s.Session)
	p.wantResult("{\"joined\":true,\"common\":[\" Zo\u00eb\",\"eve@example.org\"]}", "result", s.Session, s.Secret)
	p.wantException("no such session", "result", s.Session, s.Secret)
	p.wantException("no such session", "look", s.Session)
}

func TestIntersectionRefusesBadLists(t *testing.T) {
	t.Parallel()
	p := deployExample(t, "private-set-intersection")
	for _, most := range []any{0, 20_001, 1.5, "4", nil} {
		p.wantException("1 to 20000 entries", "open", []string{"a"}, most)
	}
	p.wantException("up to 1 entries", "open", []string{"a", "b"}, 1)
	p.wantException("at least one", "open", "abc", 5)
}
