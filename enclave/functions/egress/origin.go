package egress

import "github.com/claviger/claviger/enclave/functions/internal/allowlist"

// MaxOrigins is the largest number of entries in a list.
const MaxOrigins = allowlist.MaxOrigins

// ErrList reports a malformed list. The text names the entry and says how to mend it.
var ErrList = allowlist.ErrList

// List has the origins that a project may call. The zero List allows none.
type List struct{ origins allowlist.List }

// Strings returns the list's canonical form, which ParseList reads to the same List.
func (l List) Strings() []string { return l.origins.Strings() }

func (l List) find(o origin) (listed, named bool) { return allowlist.Find(l.origins, o) }

type origin = allowlist.Origin

// ParseList reads a list as people write it: "https://api.example.org", with a port
// if it is not the scheme's own, or "https://*.example.org" for all names below
// example.org. Letters of any case and script, a byte-order mark, white space
// around an entry and a slash behind it change nothing.
func ParseList(entries []string) (List, error) {
	origins, err := allowlist.Parse(entries)
	return List{origins}, err
}
