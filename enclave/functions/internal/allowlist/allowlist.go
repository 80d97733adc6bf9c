// Package allowlist parses the list of origins that a project may fetch from. Owners sign such a list, and package egress enforces it.
package allowlist

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"golang.org/x/net/idna"
)

// MaxOrigins is the largest number of entries in a list.
const MaxOrigins = 64

// maxHost is the longest name that DNS has.
const maxHost = 253

// ErrList reports a malformed list. The text names the entry and says how to mend it.
var ErrList = errors.New("fetch")

// Origin is the destination of a request. In a List it may also stand for all names below Host.
type Origin struct {
	Scheme string // https or http
	Host   string // a name in lower case and ASCII, or an address without brackets
	Port   uint16
	Below  bool // "*." stands before Host
}

func (o Origin) defaultPort() bool {
	return (o.Scheme == "https" && o.Port == 443) || (o.Scheme == "http" && o.Port == 80)
}

// Authority returns host and port as a URL has them.
func (o Origin) Authority() string {
	host := o.Host
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	if o.Below {
		host = "*." + host
	}
	if o.defaultPort() {
		return host
	}
	return host + ":" + strconv.Itoa(int(o.Port))
}

func (o Origin) String() string { return o.Scheme + "://" + o.Authority() }

// List has the origins that a project may call. The zero List allows none.
type List struct{ origins []Origin }

// Parse reads a list as people write it: "https://api.example.org", with a port
// if it is not the scheme's own, or "https://*.example.org" for all names below
// example.org. Letters of any case and script, a byte-order mark, white space
// around an entry and a slash behind it change nothing.
func Parse(entries []string) (List, error) {
	if len(entries) > MaxOrigins {
		return List{}, fmt.Errorf("%w: %d entries; the limit is %d", ErrList, len(entries), MaxOrigins)
	}
	var l List
	for _, text := range entries {
		o, err := parseEntry(text)
		if err != nil {
			return List{}, fmt.Errorf("%w: %.300q %w", ErrList, text, err)
		}
		l.origins = append(l.origins, o)
	}
	return l, nil
}

// Strings returns the list's canonical form, which Parse reads to the same List.
func (l List) Strings() []string {
	var out []string
	for _, o := range l.origins {
		out = append(out, o.String())
	}
	return out
}

// Find reports whether the list has an origin, and whether it names the origin without a star.
func Find(l List, o Origin) (listed, named bool) {
	for _, entry := range l.origins {
		if entry == o {
			return true, true
		}
		if entry.Below && entry.Scheme == o.Scheme && entry.Port == o.Port && strings.HasSuffix(o.Host, "."+entry.Host) {
			listed = true
		}
	}
	return listed, false
}

func parseEntry(text string) (Origin, error) {
	text = strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(text), "\ufeff"))
	if text == "" {
		return Origin{}, errors.New("is empty: write an origin such as https://api.example.org")
	}
	scheme, rest, ok := strings.Cut(text, "://")
	if !ok {
		return Origin{}, errors.New("has no scheme: write https:// before it")
	}
	authority, path, _ := strings.Cut(rest, "/")
	if path != "" || strings.ContainsAny(authority, "?#") {
		return Origin{}, errors.New("has more than an origin: remove everything after the host; all paths of a listed origin are allowed")
	}
	var below bool
	if authority, below = strings.CutPrefix(authority, "*."); strings.Contains(authority, "*") {
		return Origin{}, errors.New("has a misplaced wildcard: https://*.example.org matches all names below example.org")
	}
	o, err := ParseOrigin(strings.ToLower(scheme), authority)
	if err != nil {
		return Origin{}, err
	}
	if !below {
		return o, nil
	}
	switch _, err := netip.ParseAddr(o.Host); {
	case o.Scheme != "https":
		return Origin{}, errors.New("combines a wildcard with plain HTTP, so the machine's host could impersonate any name: list each name")
	case err == nil || !strings.Contains(o.Host, "."):
		return Origin{}, errors.New("is too broad: put at least two labels after the wildcard, as in https://*.example.org")
	}
	o.Below = true
	return o, nil
}

// ParseOrigin reads the text between "://" and the path of a URL.
func ParseOrigin(scheme, authority string) (Origin, error) {
	o := Origin{Scheme: scheme}
	switch scheme {
	case "https":
		o.Port = 443
	case "http":
		o.Port = 80
	default:
		return Origin{}, fmt.Errorf("has the scheme %.20q: write https, or http where the function host allows it", scheme)
	}
	if strings.Contains(authority, "@") {
		return Origin{}, errors.New("has a user name or password: send them in a header")
	}
	host, port := authority, ""
	if i := strings.LastIndexByte(authority, ':'); i > strings.LastIndexByte(authority, ']') {
		host, port = authority[:i], authority[i+1:]
		n, err := strconv.ParseUint(port, 10, 16)
		if err != nil || n == 0 {
			return Origin{}, fmt.Errorf("has the port %.20q: write 1 to 65535", port)
		}
		o.Port = uint16(n)
	}
	var err error
	o.Host, err = parseHost(host)
	return o, err
}

// names maps the names of all scripts to ASCII as URLs do.
var names = idna.New(idna.MapForLookup(), idna.BidiRule(), idna.CheckHyphens(false), idna.StrictDomainName(false), idna.Transitional(false))

func parseHost(text string) (string, error) {
	if inner, ok := strings.CutPrefix(text, "["); ok {
		inner, ok = strings.CutSuffix(inner, "]")
		a, err := netip.ParseAddr(inner)
		if !ok || err != nil || !a.Is6() || a.Zone() != "" {
			return "", errors.New("has no IPv6 address between the brackets")
		}
		return a.String(), nil
	}
	bad := fmt.Errorf("has the invalid host name %.60q", text)
	if text == "" || len(text) > 4*maxHost {
		return "", bad
	}
	host, err := names.ToASCII(text)
	if err != nil || len(host) > maxHost {
		return "", bad
	}
	labels := strings.Split(host, ".")
	for _, label := range labels {
		if label == "" || len(label) > 63 || strings.ContainsFunc(label, outsideName) {
			return "", bad
		}
	}
	// A name that ends in a number is an address. No resolver may read 0x7f.1 or 127.1 in its own way.
	if last := labels[len(labels)-1]; strings.HasPrefix(last, "0x") || strings.Trim(last, "0123456789") == "" {
		a, err := netip.ParseAddr(host)
		if err != nil {
			return "", bad
		}
		return a.String(), nil
	}
	return host, nil
}

func outsideName(r rune) bool {
	return !((r >= 'a' && r <= 'z') || (r >= '0' && r <= '9') || r == '-' || r == '_')
}
