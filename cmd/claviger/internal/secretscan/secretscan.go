// Package secretscan looks for secrets in the files that enter a guest's image: bind mounts, configs, files/ and the layers of
// container images. It finds accidents, and not secrets that somebody hides.
package secretscan

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// Finding completes the sentence "the file has". It never quotes the file, and is empty if nothing was found.
type Finding string

// PrivateKey is the only finding that stops a production build.
const PrivateKey Finding = "a private key"

// These recognize the same kinds of key as deploy/image/guest.check, which cannot look into a packed image.
var (
	pemKey      = lazyregexp.New(`-----BEGIN [A-Z ]*PRIVATE KEY( BLOCK)?-----([ \t\r]*\n|(\\r)?\\n[\w+/]{20})`)
	ageKey      = lazyregexp.New(`AGE-SECRET-KEY-(PQ-)?1[A-Z0-9]{58}`)
	keyFileName = lazyregexp.New(`(\.p12|\.pfx|dropbear_\w+_host_key)$`)
)

type rule struct {
	pattern *lazyregexp.Regexp
	finding Finding
}

var nameRules = []rule{
	{lazyregexp.New(`(/\.envrc|\.env|/\.env[._-][^/]*)$`), "the name of a file with secret variables"},
	{lazyregexp.New(`/\.git/config$`), "the settings of a Git repository, whose history is beside it"},
	{lazyregexp.New(`/\.(aws/credentials|kube/config|docker/config\.json|vault-token|netrc|pypirc|pgpass|git-credentials)$|` +
		`/containers/auth\.json$|\.(tfvars|tfstate(\.backup)?)$`), "the name of a file with logins"},
}

// Each pattern is anchored or begins with a literal, which keeps the search of large images fast.
var contentRules = []rule{
	{lazyregexp.New(`^[0-9a-f]{64}\s*$`), "64 hexadecimal digits, as an operator key of Claviger does"},
	{lazyregexp.New(`"format":\s*"claviger/audit-grant/`), "an audit grant"},
	{lazyregexp.New(`"seed":\s*"[0-9a-f]{64}",\s*"created"`), "the seed of a simulated world"},
	{lazyregexp.New(`claviger(-sealing)?\.[A-Z2-7]{26}`), "a token of Claviger's agent"},
	{lazyregexp.New(`:_authToken=[\w-]{20}`), "a token for npm"},
}

// harmlessName matches templates and checksums.
var harmlessName = lazyregexp.New(`(?i)(example|sample|template|\.dist|sha256|sum|hash|digest|/go)(\.env|\.txt)?$`)

// HasPrivateKey reports whether a text contains a private key in the format of PEM, OpenPGP or age.
func HasPrivateKey(text []byte) bool { return pemKey.Match(text) || ageKey.Match(text) }

// Scanner reuses its buffer from one file to the next. The zero value is ready for use.
type Scanner struct {
	passwords []password
	buffer    [64 << 10]byte
}

type password struct {
	variable string
	value    []byte
}

const (
	overlap      = 256 // between two chunks of a file; longer than a match
	minPassword  = 6   // shorter values occur by chance
	maxPasswords = 200
)

// AddPassword makes the scanner also look for the value of a variable.
func (s *Scanner) AddPassword(variable, value string) {
	if len(value) >= minPassword && len(s.passwords) < maxPasswords {
		s.passwords = append(s.passwords, password{variable, []byte(value[:min(len(value), overlap)])})
	}
}

// ScanFile scans a regular file on this machine.
func (s *Scanner) ScanFile(file string) (Finding, error) {
	content, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer content.Close()
	return s.Scan(filepath.ToSlash(file), content)
}

// Scan judges a file by its path and content. It does not search binary files, because TLS libraries contain keys for self-tests.
func (s *Scanner) Scan(name string, content io.Reader) (Finding, error) {
	var found Finding
	kept := 0
	for {
		n, err := io.ReadFull(content, s.buffer[kept:])
		atEnd := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
		if err != nil && !atEnd {
			return "", err
		}
		chunk := s.buffer[:kept+n]
		isText := bytes.IndexByte(chunk, 0) < 0
		switch {
		case len(chunk) == 0:
			return "", nil
		case keyFileName.MatchString(name), isText && HasPrivateKey(chunk):
			return PrivateKey, nil
		case isText && found == "":
			found = cmp.Or(s.findPassword(chunk), applyRules(contentRules, name, chunk))
		}
		if atEnd || !isText {
			return cmp.Or(found, applyRules(nameRules, name, []byte("/"+name))), nil
		}
		kept = copy(s.buffer[:], chunk[len(chunk)-overlap:])
	}
}

func (s *Scanner) findPassword(text []byte) Finding {
	for _, p := range s.passwords {
		if bytes.Contains(text, p.value) {
			return Finding("the value of " + p.variable)
		}
	}
	return ""
}

func applyRules(rules []rule, name string, text []byte) Finding {
	for _, r := range rules {
		if r.pattern.Match(text) && !harmlessName.MatchString(name) {
			return r.finding
		}
	}
	return ""
}
