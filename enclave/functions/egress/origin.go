package egress

import "github.com/claviger/claviger/enclave/functions/internal/allowlist"

// List holds the origins that a project may call. The zero List allows none. Its method Strings returns the canonical form.
type List = allowlist.List

type origin = allowlist.Origin

// ParseList parses a list of origins as people write them. An entry is "https://api.example.org", with a port if it is not the
// scheme's default, or "https://*.example.org" for all subdomains of example.org. Names may be in any case and any script. A
// byte-order mark, surrounding white space and a trailing slash are ignored.
func ParseList(entries []string) (List, error) { return allowlist.Parse(entries) }
