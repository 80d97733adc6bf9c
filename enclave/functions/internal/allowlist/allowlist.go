// Package allowlist parses the list of origins that a project may fetch from. The project's owner signs the list, and
// package egress enforces it.
package allowlist

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"unicode/utf8"

	"golang.org/x/net/idna"
)

// MaxOrigins is the largest number of entries in a list.
const MaxOrigins = 64

// Limits of DNS names, in bytes.
const (
	maxHostLength  = 253
	maxLabelLength = 63
)

// ErrList reports a malformed list. The wrapping error names the entry and says how to correct it.
var ErrList = errors.New("fetch")

// Origin is the destination of a request. In a List it can also be a wildcard that matches all subdomains of Host.
type Origin struct {
	Scheme string // https or http
	Host   string // a lower-case ASCII name, or an IP address without brackets
	Port   uint16
	Below  bool // the origin is the wildcard "*." + Host
}

func (o Origin) hasDefaultPort() bool {
	return (o.Scheme == "https" && o.Port == 443) || (o.Scheme == "http" && o.Port == 80)
}

// Authority returns the host and the port as they appear in a URL. It omits the scheme's default port.
func (o Origin) Authority() string {
	host := o.Host
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	if o.Below {
		host = "*." + host
	}
	if o.hasDefaultPort() {
		return host
	}
	return host + ":" + strconv.Itoa(int(o.Port))
}

func (o Origin) String() string { return o.Scheme + "://" + o.Authority() }

// List holds the origins that a project may fetch from. The zero List allows none.
type List struct{ origins []Origin }

// Parse parses a list as people write it. An entry is an origin such as "https://api.example.org", with a port if that
// is not the scheme's default, or a wildcard such as "https://*.example.org" for all subdomains of example.org.
// Internationalized names are allowed. Parse ignores letter case, a byte-order mark, surrounding white space and a
// trailing slash.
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

// Strings returns the list in canonical form. Parsing the result yields the same List.
func (l List) Strings() []string {
	var out []string
	for _, o := range l.origins {
		out = append(out, o.String())
	}
	return out
}

// Find reports in listed whether the list allows an origin. The result named is true only if an entry without a wildcard
// allows it.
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
	authority, wildcard := strings.CutPrefix(authority, "*.")
	if strings.Contains(authority, "*") {
		return Origin{}, errors.New("has a misplaced wildcard: https://*.example.org matches all names below example.org")
	}
	o, err := ParseOrigin(strings.ToLower(scheme), authority)
	if err != nil {
		return Origin{}, err
	}
	if !wildcard {
		return o, nil
	}

	if o.Scheme != "https" {
		return Origin{}, errors.New("combines a wildcard with plain HTTP, so the machine's host could impersonate any name: list each name")
	}
	_, err = netip.ParseAddr(o.Host)
	isAddress := err == nil
	if isAddress || !strings.Contains(o.Host, ".") {
		return Origin{}, errors.New("is too broad: put at least two labels after the wildcard, as in https://*.example.org")
	}
	o.Below = true
	return o, nil
}

// ParseOrigin parses the scheme and the authority of a URL. The authority is the text between "://" and the path.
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
	host := authority
	if i := strings.LastIndexByte(authority, ':'); i > strings.LastIndexByte(authority, ']') { // a colon inside IPv6 brackets starts no port
		host = authority[:i]
		port := authority[i+1:]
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

// idnaProfile converts internationalized names to ASCII by the rules that apply to URLs.
var idnaProfile = idna.New(
	idna.MapForLookup(),
	idna.BidiRule(),
	idna.CheckHyphens(false),
	idna.StrictDomainName(false),
	idna.Transitional(false),
)

// parseHost returns the canonical form of a host name or an IP address.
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
	if text == "" || len(text) > utf8.UTFMax*maxHostLength { // reject early what is far too long; the exact limit applies to the ASCII form
		return "", bad
	}
	host, err := idnaProfile.ToASCII(text)
	if err != nil || len(host) > maxHostLength {
		return "", bad
	}
	labels := strings.Split(host, ".")
	for _, label := range labels {
		if label == "" || len(label) > maxLabelLength || strings.ContainsFunc(label, isInvalidInLabel) {
			return "", bad
		}
	}
	// A name that ends in a number must be a well-formed IP address, because a resolver could interpret a form such as 0x7f.1
	// or 127.1 in its own way.
	if last := labels[len(labels)-1]; strings.HasPrefix(last, "0x") || strings.Trim(last, "0123456789") == "" {
		a, err := netip.ParseAddr(host)
		if err != nil {
			return "", bad
		}
		return a.String(), nil
	}
	return host, nil
}

func isInvalidInLabel(r rune) bool {
	isLetter := r >= 'a' && r <= 'z'
	isDigit := r >= '0' && r <= '9'
	return !isLetter && !isDigit && r != '-' && r != '_'
}
