package weburl

import (
	"slices"
	"strconv"
	"strings"
)

// noTabs drops the characters that browsers ignore anywhere.
func noTabs(s string) string {
	if !strings.ContainsAny(s, "\t\n\r") {
		return s
	}
	return strings.NewReplacer("\t", "", "\n", "", "\r", "").Replace(s)
}

func isAlpha(c byte) bool { return 'a' <= c|0x20 && c|0x20 <= 'z' }
func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// cutScheme splits "http:rest", with the scheme in lower case.
func cutScheme(s string) (scheme, rest string, ok bool) {
	for i := range len(s) {
		switch c := s[i]; {
		case isAlpha(c), i > 0 && (isDigit(c) || c == '+' || c == '-' || c == '.'):
		case i > 0 && c == ':':
			return strings.ToLower(s[:i]), s[i+1:], true
		default:
			return "", s, false
		}
	}
	return "", s, false
}

// Parse reads input, which may be relative to base if there is one.
func Parse(input string, base *URL) (*URL, error) {
	input = strings.TrimFunc(input, func(r rune) bool { return r <= ' ' })
	u := &URL{port: -1}
	rest, fragment, hasFrag := strings.Cut(noTabs(input), "#")
	rest, query, hasQuery := strings.Cut(rest, "?")
	if err := u.parse(rest, base, hasQuery, hasQuery || hasFrag); err != nil {
		return nil, err
	}
	if hasQuery {
		u.setQuery(query)
	}
	u.fragment, u.hasFrag = fragmentSet.encode(fragment), hasFrag
	return u, nil
}

func (u *URL) setQuery(q string) {
	encode := querySet
	if u.special() {
		encode = specialQuerySet
	}
	u.query, u.hasQuery = encode.encode(q), true
}

// parse reads what stands before query and fragment; hasQuery and more say whether those follow.
func (u *URL) parse(s string, base *URL, hasQuery, more bool) error {
	scheme, rest, ok := cutScheme(s)
	if !ok {
		return u.parseRelative(s, base, hasQuery, more)
	}
	u.scheme = scheme
	switch {
	case scheme == "file":
		return u.parseFile(rest, base, hasQuery)
	case u.special() && base != nil && base.scheme == scheme && !strings.HasPrefix(rest, "//"):
		return u.relativeTo(rest, base, hasQuery)
	case u.special():
		return u.authority(strings.TrimLeft(rest, `/\`))
	case strings.HasPrefix(rest, "//"):
		return u.authority(rest[2:])
	case strings.HasPrefix(rest, "/"):
		u.parsePath(rest[1:])
		return nil
	}
	path := controlSet.encode(rest)
	if more && strings.HasSuffix(path, " ") { // or it would be lost when the URL is read again without what follows
		path = path[:len(path)-1] + "%20"
	}
	u.opaque, u.path = true, []string{path}
	return nil
}

func (u *URL) parseRelative(s string, base *URL, hasQuery, more bool) error {
	if base == nil {
		return ErrInvalid
	}
	if base.opaque {
		if s != "" || hasQuery || !more { // only a fragment can be added
			return ErrInvalid
		}
		u.copyFrom(base)
		return nil
	}
	u.scheme = base.scheme
	if base.scheme == "file" {
		return u.parseFile(s, base, hasQuery)
	}
	return u.relativeTo(s, base, hasQuery)
}

// copyFrom takes everything but the fragment.
func (u *URL) copyFrom(base *URL) {
	*u = *base
	u.path = slices.Clone(base.path)
	u.fragment, u.hasFrag = "", false
}

// relativeTo resolves a reference without scheme; not for files.
func (u *URL) relativeTo(s string, base *URL, hasQuery bool) error {
	if s != "" && u.isSlash(s[0]) {
		if len(s) > 1 && u.isSlash(s[1]) {
			if u.special() {
				s = strings.TrimLeft(s[2:], `/\`)
			} else {
				s = s[2:]
			}
			return u.authority(s)
		}
		u.username, u.password, u.host, u.hasHost, u.port = base.username, base.password, base.host, base.hasHost, base.port
		u.parsePath(s[1:])
		return nil
	}
	u.copyFrom(base)
	if s != "" {
		u.query, u.hasQuery = "", false
		u.shorten()
		u.parsePath(s)
	}
	return nil
}

// authority reads user, host and port, and the path behind them.
func (u *URL) authority(s string) error {
	end := u.slash(s)
	auth, path := s[:end], s[end:]
	if at := strings.LastIndexByte(auth, '@'); at >= 0 {
		name, password, _ := strings.Cut(auth[:at], ":")
		u.username, u.password = userinfoSet.encode(name), userinfoSet.encode(password)
		if auth = auth[at+1:]; auth == "" {
			return ErrInvalid
		}
	}
	host, port, hasPort := cutPort(auth)
	if host == "" && (hasPort || u.special()) {
		return ErrInvalid
	}
	var err error
	if u.host, err = parseHost(host, u.special()); err != nil {
		return err
	}
	u.hasHost = true
	if strings.Trim(port, "0123456789") != "" || !u.setPort(port) {
		return ErrInvalid
	}
	u.pathStart(path)
	return nil
}

// cutPort splits at the first colon outside brackets.
func cutPort(s string) (host, port string, ok bool) {
	inside := false
	for i := range len(s) {
		switch s[i] {
		case '[':
			inside = true
		case ']':
			inside = false
		case ':':
			if !inside {
				return s[:i], s[i+1:], true
			}
		}
	}
	return s, "", false
}

// setPort sets the port from digits; no digits leave it.
func (u *URL) setPort(digits string) bool {
	if digits == "" {
		return true
	}
	n, err := strconv.ParseUint(digits, 10, 16)
	if err != nil {
		return false
	}
	u.port = int(n)
	u.dropDefaultPort()
	return true
}

func (u *URL) dropDefaultPort() {
	if p, ok := defaultPorts[u.scheme]; ok && u.port == p {
		u.port = -1
	}
}

// pathStart reads a path that begins with a separator or is missing.
func (u *URL) pathStart(s string) {
	switch {
	case s != "" && u.isSlash(s[0]):
		u.parsePath(s[1:])
	case s != "" || u.special():
		u.parsePath(s)
	}
}

// parsePath adds segments to the path and resolves dots.
func (u *URL) parsePath(s string) {
	for {
		end := u.slash(s)
		last := end == len(s)
		segment := s[:end]
		switch dots(segment) {
		case 2:
			u.shorten()
			if last {
				u.path = append(u.path, "")
			}
		case 1:
			if last {
				u.path = append(u.path, "")
			}
		default:
			segment = pathSet.encode(segment)
			if u.scheme == "file" && len(u.path) == 0 && len(segment) == 2 && startsWithDrive(segment) {
				segment = segment[:1] + ":"
			}
			u.path = append(u.path, segment)
		}
		if last {
			return
		}
		s = s[end+1:]
	}
}

// dots returns 1 for "." and 2 for "..", also percent-encoded, and 0 for any other segment.
func dots(s string) int {
	if len(s) > 6 || !strings.HasPrefix(s, ".") && !strings.HasPrefix(s, "%") {
		return 0
	}
	switch strings.ReplaceAll(strings.ToLower(s), "%2e", ".") {
	case ".":
		return 1
	case "..":
		return 2
	}
	return 0
}

// shorten removes the last segment, but never the drive of a file.
func (u *URL) shorten() {
	n := len(u.path)
	if n == 0 || u.scheme == "file" && n == 1 && isDrive(u.path[0]) {
		return
	}
	u.path = u.path[:n-1]
}

// isDrive reports a drive as it is written: "C:".
func isDrive(s string) bool { return len(s) == 2 && isAlpha(s[0]) && s[1] == ':' }

// startsWithDrive reports a beginning like "C:" or "C|", alone or before a separator.
func startsWithDrive(s string) bool {
	return len(s) >= 2 && isAlpha(s[0]) && (s[1] == ':' || s[1] == '|') && (len(s) == 2 || s[2] == '/' || s[2] == '\\')
}

func (u *URL) parseFile(s string, base *URL, hasQuery bool) error {
	u.hasHost = true
	if base != nil && base.scheme != "file" {
		base = nil
	}
	switch {
	case len(s) > 1 && u.isSlash(s[0]) && u.isSlash(s[1]):
		return u.fileHost(s[2:])
	case s != "" && u.isSlash(s[0]):
		s = s[1:]
		if base != nil {
			u.host = base.host
			if !startsWithDrive(s) && len(base.path) > 0 && isDrive(base.path[0]) {
				u.path = []string{base.path[0]}
			}
		}
	case base != nil:
		u.copyFrom(base)
		if s == "" {
			return nil
		}
		u.query, u.hasQuery = "", false
		if startsWithDrive(s) {
			u.path = nil
		} else {
			u.shorten()
		}
	}
	u.parsePath(s)
	return nil
}

func (u *URL) fileHost(s string) error {
	end := u.slash(s)
	if end == 2 && startsWithDrive(s) { // file://C:/ has no host
		u.parsePath(s)
		return nil
	}
	if err := u.setFileHost(s[:end]); err != nil {
		return err
	}
	u.pathStart(s[end:])
	return nil
}

func (u *URL) setFileHost(s string) error {
	host := ""
	if s != "" {
		var err error
		if host, err = parseHost(s, true); err != nil {
			return err
		}
	}
	if host == "localhost" {
		host = ""
	}
	u.host, u.hasHost = host, true
	return nil
}
