package weburl

import (
	"errors"
	"strconv"
	"strings"
)

// ErrInvalid reports text that is no URL.
var ErrInvalid = errors.New("weburl: invalid URL")

// URL is a parsed URL. All parts are ASCII, percent-encoded.
type URL struct {
	scheme             string
	username, password string
	host               string
	hasHost            bool
	port               int // -1 for none, which includes the scheme's own
	path               []string
	opaque             bool // the path is path[0], without slashes: mailto:, data:
	query, fragment    string
	hasQuery, hasFrag  bool
}

// defaultPorts has the special schemes.
var defaultPorts = map[string]int{"http": 80, "https": 443, "ws": 80, "wss": 443, "ftp": 21, "file": -1}

func (u *URL) special() bool { _, ok := defaultPorts[u.scheme]; return ok }

// isSlash reports whether c separates segments; a backslash does so in special schemes.
func (u *URL) isSlash(c byte) bool { return c == '/' || c == '\\' && u.special() }

// slash is the index of the first separator, or the length.
func (u *URL) slash(s string) int {
	for i := range len(s) {
		if u.isSlash(s[i]) {
			return i
		}
	}
	return len(s)
}

// String writes the URL. What Parse reads from it is the same URL.
func (u *URL) String() string {
	var b strings.Builder
	b.WriteString(u.scheme + ":")
	if u.hasHost {
		b.WriteString("//")
		if u.username != "" || u.password != "" {
			b.WriteString(u.username)
			if u.password != "" {
				b.WriteString(":" + u.password)
			}
			b.WriteByte('@')
		}
		b.WriteString(u.Host())
	} else if !u.opaque && len(u.path) > 1 && u.path[0] == "" {
		b.WriteString("/.") // or the path would be read as a host
	}
	b.WriteString(u.Pathname())
	if u.hasQuery {
		b.WriteString("?" + u.query)
	}
	if u.hasFrag {
		b.WriteString("#" + u.fragment)
	}
	return b.String()
}

// Origin returns scheme, host and port, or "null" for a URL that has no origin to compare.
func (u *URL) Origin() string {
	switch {
	case u.scheme == "blob":
		if in, err := Parse(u.Pathname(), nil); err == nil && (in.scheme == "http" || in.scheme == "https") {
			return in.Origin()
		}
	case u.special() && u.scheme != "file":
		return u.scheme + "://" + u.Host()
	}
	return "null"
}

// Protocol returns the scheme with its colon.
func (u *URL) Protocol() string { return u.scheme + ":" }

// Username returns the user name, percent-encoded.
func (u *URL) Username() string { return u.username }

// Password returns the password, percent-encoded.
func (u *URL) Password() string { return u.password }

// Host returns the host with its port, if it has one.
func (u *URL) Host() string {
	if u.port < 0 {
		return u.host
	}
	return u.host + ":" + u.Port()
}

// Hostname returns the host without port.
func (u *URL) Hostname() string { return u.host }

// Port returns the port, or nothing for the scheme's own.
func (u *URL) Port() string {
	if u.port < 0 {
		return ""
	}
	return strconv.Itoa(u.port)
}

// Pathname returns the path.
func (u *URL) Pathname() string {
	if u.opaque {
		return u.path[0]
	}
	if len(u.path) == 0 {
		return ""
	}
	return "/" + strings.Join(u.path, "/")
}

// Search returns the query with its question mark, or nothing for an empty one.
func (u *URL) Search() string {
	if u.query == "" {
		return ""
	}
	return "?" + u.query
}

// Hash returns the fragment with its hash sign, or nothing for an empty one.
func (u *URL) Hash() string {
	if u.fragment == "" {
		return ""
	}
	return "#" + u.fragment
}
