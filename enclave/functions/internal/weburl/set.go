package weburl

import "strings"

// Part names a part of a URL that can be set.
type Part int

// The parts, by the names of the URL class's attributes.
const (
	Protocol Part = iota + 1
	Username
	Password
	Host
	Hostname
	Port
	Pathname
	Search
	Hash
)

// Set changes one part. A value that the URL cannot take changes nothing, or, behind a good beginning, that beginning only:
// that is how URL's attributes behave in browsers.
func (u *URL) Set(part Part, value string) {
	switch part {
	case Username, Password, Port:
		if u.host == "" || u.scheme == "file" {
			return
		}
	case Host, Hostname, Pathname:
		if u.opaque {
			return
		}
	}
	switch part {
	case Protocol:
		u.setProtocol(noTabs(value))
	case Username:
		u.username = userinfoSet.encode(value)
	case Password:
		u.password = userinfoSet.encode(value)
	case Host, Hostname:
		u.setHost(noTabs(value), part == Host)
	case Port:
		if value == "" {
			u.port = -1
		} else {
			u.setPort(leadingDigits(noTabs(value)))
		}
	case Pathname:
		u.path = nil
		if value = noTabs(value); value == "" && !u.special() && !u.hasHost {
			u.path = []string{""}
		} else {
			u.pathStart(value)
		}
	case Search:
		if u.query, u.hasQuery = "", false; value != "" {
			u.setQuery(noTabs(strings.TrimPrefix(value, "?")))
		}
	case Hash:
		u.fragment = fragmentSet.encode(noTabs(strings.TrimPrefix(value, "#")))
		u.hasFrag = value != ""
	}
}

func leadingDigits(s string) string { return s[:len(s)-len(strings.TrimLeft(s, "0123456789"))] }

func (u *URL) setProtocol(value string) {
	scheme, _, ok := cutScheme(value + ":")
	to := URL{scheme: scheme}
	if !ok || u.special() != to.special() ||
		scheme == "file" && (u.username != "" || u.password != "" || u.port >= 0) || u.scheme == "file" && u.host == "" {
		return
	}
	u.scheme = scheme
	u.dropDefaultPort()
}

func (u *URL) setHost(value string, withPort bool) {
	if end := strings.IndexAny(value, "/?#"); end >= 0 {
		value = value[:end]
	}
	value = value[:u.slash(value)]
	if u.scheme == "file" {
		_ = u.setFileHost(value) // refused values change nothing
		return
	}
	host, port, hasPort := cutPort(value)
	if hasPort && (host == "" || !withPort) || host == "" && (u.special() || u.username != "" || u.password != "" || u.port >= 0) {
		return
	}
	parsed, err := parseHost(host, u.special())
	if err != nil {
		return
	}
	u.host, u.hasHost = parsed, true
	u.setPort(leadingDigits(port))
}
