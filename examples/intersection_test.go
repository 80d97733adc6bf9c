package examples

import (
	"testing"
)

type session struct{ Session, Secret string }

func TestIntersection(t *testing.T) {
	t.Parallel()
	p := deploy(t, "private-set-intersection")
	s := call[session](p, "open", []string{"ada@example.org", " Zo\u00eb", "eve@example.org"}, 4)
	p.want(`{"most":4,"entries":3,"joined":false}`, "look", s.Session)
	p.want(`{"joined":false}`, "result", s.Session, s.Secret)

	// The agreed size is enforced, because a party that could submit a whole dictionary would learn the other's list.
	p.refused("up to 4 entries", "join", s.Session, []string{"a", "b", "c", "d", "e"})
	p.refused("strings only", "join", s.Session, []any{1})
	p.refused("empty entry", "join", s.Session, []string{" "})
	p.refused("at least one", "join", s.Session, []string{})

	// Each party gets the common entries in its own spelling, even if their Unicode normalization differs.
	p.want("[\"Zoe\u0308\",\"eve@example.org\"]", "join", s.Session, []string{"Zoe\u0308", "eve@example.org", "eve@example.org ", "dan@example.org"})
	p.refused("has joined", "join", s.Session, []string{"ada@example.org"}) // no second try
	p.refused("only the party", "result", s.Session, s.Session)
	p.want("{\"joined\":true,\"common\":[\" Zo\u00eb\",\"eve@example.org\"]}", "result", s.Session, s.Secret)
	p.refused("no such session", "result", s.Session, s.Secret)
	p.refused("no such session", "look", s.Session)
}

func TestLists(t *testing.T) {
	t.Parallel()
	p := deploy(t, "private-set-intersection")
	for _, most := range []any{0, 20_001, 1.5, "4", nil} {
		p.refused("1 to 20000 entries", "open", []string{"a"}, most)
	}
	p.refused("up to 1 entries", "open", []string{"a", "b"}, 1)
	p.refused("at least one", "open", "abc", 5)
}
