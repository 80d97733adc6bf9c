package policy

import (
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/cache"
)

// MaxConstraint is the largest constraint text in bytes, as written and in
// canonical form.
const MaxConstraint = 4 << 10

// Constraint is a parsed inline constraint. It is comparable: two constraints
// are equal exactly if they mean the same. The zero Constraint denies.
type Constraint struct {
	canonical string
}

// ParseConstraint reads one constraint. Tokens are separated by spaces, tabs
// or line ends and may stand in any order; hexadecimal may have either case.
// Anything else that differs is refused with a *ParseError, which says what
// to do: unknown, empty, repeated, malformed, missing and pointless tokens,
// and texts beyond MaxConstraint.
func ParseConstraint(text string) (Constraint, error) {
	p, perr := read(text)
	if perr != nil {
		return Constraint{}, perr
	}
	return p.constraint, nil
}

// parsed is what a text says. Nobody changes it.
type parsed struct {
	*clauses
	constraint Constraint
}

// known holds what texts say. An enclave sends the same constraint with every request, and to parse it costs more than to check it.
var known = cache.New[parsed](1024, maxKnown)

// maxKnown bounds the texts that are remembered, in bytes. Longer ones name many alternatives.
const maxKnown = 1 << 10

// read parses a text, unless it is known.
func read(text string) (parsed, *ParseError) {
	if len(text) <= maxKnown {
		if p, ok := known.Get(cache.Content{[]byte(text)}); ok {
			return p, nil
		}
	}
	c, perr := parse(text)
	if perr != nil {
		return parsed{}, perr
	}
	p := parsed{c, Constraint{c.String()}}
	if n := len(p.constraint.canonical); n > MaxConstraint {
		return parsed{}, refuse("", ErrTooLong, "the canonical form has %d bytes, the limit is %d", n, MaxConstraint)
	}
	known.Put(cache.Content{[]byte(text)}, p)
	return p, nil
}

// String returns the canonical form: tokens in a fixed order separated by one
// space, alternatives sorted, hexadecimal in lower case, SEC always written.
func (c Constraint) String() string { return c.canonical }

// IsZero reports whether c is the zero Constraint.
func (c Constraint) IsZero() bool { return c.canonical == "" }

// Insecure reports whether c accepts debug enclaves (and only those). Its
// keys live in a realm of their own.
func (c Constraint) Insecure() bool {
	return slices.Contains(strings.Fields(c.canonical), "SEC:"+string(Insecure))
}

// Recent reports whether c has a token that the first release does not know.
func (c Constraint) Recent() bool {
	return slices.ContainsFunc(strings.Fields(c.canonical), func(token string) bool {
		key, _, _ := strings.Cut(token, ":")
		return key == evaluationToken || key == advisoryToken || key == graceToken
	})
}

// OtherMakers reports whether c has a token for machines of AMD's or on Azure, which releases before 0.4 do not know.
func (c Constraint) OtherMakers() bool {
	return slices.ContainsFunc(strings.Fields(c.canonical), func(token string) bool {
		key, _, _ := strings.Cut(token, ":")
		return slices.Contains(machineTokens, key)
	})
}

// FeatureLevel returns the lowest feature level of a cluster at which all nodes can read c.
func (c Constraint) FeatureLevel() uint64 {
	parsed, perr := read(c.canonical)
	switch {
	case perr != nil:
		return 1
	case parsed.aws != nil:
		return 16
	case parsed.statelessTPM || parsed.boundReport || parsed.namesBulletin():
		return 13
	case c.DemandsMitigations():
		return 12
	case c.OtherMakers():
		return 8
	case c.Recent() || parsed.governed != nil:
		return 5
	}
	return 1
}

// Grace returns for how long after it was due to be updated a cluster goes by Intel's collateral, if c is a line of its node policy. Check does
// not look at it: whoever verifies evidence does, with attest.WithGrace.
func (c Constraint) Grace() time.Duration {
	if !strings.Contains(c.canonical, graceToken) {
		return 0
	}
	for _, token := range strings.Fields(c.canonical) {
		if value, ok := strings.CutPrefix(token, graceToken+":"); ok {
			if p, err := parsePeriod(value); err == nil {
				return time.Duration(p.days) * 24 * time.Hour
			}
		}
	}
	return 0
}

// GraceOf returns the longest Grace of the lines of a node policy. Those that this build does not know count for nothing.
func GraceOf(nodePolicy []string) (longest time.Duration) {
	for _, text := range nodePolicy {
		if c, err := ParseConstraint(text); err == nil {
			longest = max(longest, c.Grace())
		}
	}
	return longest
}

// governedSize is the size of a policy's id in bytes.
const governedSize = 32

// Governed returns the constraint that stands for a policy which people change.
func Governed(id [governedSize]byte) Constraint {
	return Constraint{governedToken + ":" + hex.EncodeToString(id[:])}
}

// Governed returns the id of the policy that the constraint stands for, if it does. Only the cluster that has the policy can say
// whether evidence satisfies it.
func (c Constraint) Governed() (id [governedSize]byte, ok bool) {
	text, ok := strings.CutPrefix(c.canonical, governedToken+":")
	if !ok {
		return id, false
	}
	_, err := hex.Decode(id[:], []byte(text))
	return id, err == nil
}

// parse reads the tokens of a text.
func parse(text string) (*clauses, *ParseError) {
	if len(text) > MaxConstraint {
		return nil, refuse("", ErrTooLong, "%d bytes, the limit is %d", len(text), MaxConstraint)
	}
	c := &clauses{sec: Stale, fields: map[string][]byte{}}
	seen := map[string]bool{}
	for _, token := range strings.FieldsFunc(text, isSpace) {
		key, perr := c.token(token, seen)
		if perr != nil {
			return nil, perr
		}
		seen[key] = true
	}
	if seen[governedToken] && len(seen) > 1 {
		return nil, refuse(governedToken, ErrUnused, "a policy reference cannot be combined with other tokens")
	}
	c.aws = c.awsKind()
	if perr := c.check(); perr != nil {
		return nil, perr
	}
	return c, nil
}

// token reads one token and returns its key.
func (c *clauses) token(token string, seen map[string]bool) (string, *ParseError) {
	key, value, colon := strings.Cut(token, ":")
	if perr := refuseAWSRegister(key); perr != nil {
		return "", perr
	}
	switch {
	case fieldNames[strings.ToUpper(key)] != "":
		return "", refuse(key, ErrUnknown, "write %s:<value>", fieldNames[strings.ToUpper(key)])
	case !slices.Contains(canonicalOrder, key):
		return "", refuse(key, ErrUnknown, "known tokens, in capitals: %s", strings.Join(canonicalOrder, " "))
	case seen[key] && !slices.Contains(repeated, key):
		return "", refuse(key, ErrDuplicate, "it may appear only once; remove one")
	case slices.Contains(flags, key) && colon:
		return "", refuse(key, ErrValue, "it takes no value; write it without a colon")
	case !slices.Contains(flags, key) && value == "":
		return "", refuse(key, ErrEmpty, "write %s:<value>, without a space after the colon", key)
	}
	return key, c.set(key, value)
}

func isSpace(r rune) bool { return r == ' ' || r == '\t' || r == '\n' || r == '\r' }

// String writes the canonical form.
func (c *clauses) String() string {
	var tokens []string
	for _, key := range canonicalOrder {
		if slices.Contains(flags, key) && c.given(key) {
			tokens = append(tokens, key)
		}
		for _, v := range c.values(key) {
			tokens = append(tokens, key+":"+v)
		}
	}
	return strings.Join(tokens, " ")
}
