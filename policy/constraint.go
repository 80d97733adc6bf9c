package policy

import (
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/cache"
	"github.com/claviger/claviger/internal/period"
)

// MaxConstraint is the maximum size of a constraint's text in bytes. It applies to the text as written, and to its
// canonical form.
const MaxConstraint = 4 << 10

// Constraint is a parsed inline constraint. It is comparable: two constraints
// are equal exactly if they mean the same. The zero Constraint denies.
type Constraint struct {
	canonical string
}

// ParseConstraint parses one constraint. Tokens are separated by spaces, tabs or line breaks, and may be in any order.
// Hexadecimal may be in upper or lower case.
//
// It returns a *ParseError, which says what to do, for tokens that are unknown, empty, repeated, malformed, missing or
// without effect, and for a text longer than MaxConstraint.
func ParseConstraint(text string) (Constraint, error) {
	p, perr := parseCached(text)
	if perr != nil {
		return Constraint{}, perr
	}
	return p.constraint, nil
}

// parsedConstraint is the result of parsing a text. It is shared through parseCache, so it must not be modified.
type parsedConstraint struct {
	*clauses
	constraint Constraint
}

// parseCache maps texts to their parsed form. An enclave sends the same constraint with every request, and parsing it costs
// more than checking it.
var parseCache = cache.New[parsedConstraint](1024, maxCachedText)

// maxCachedText is the size in bytes of the longest text that is cached. Only a constraint with many alternatives is longer.
const maxCachedText = 1 << 10

// parseCached returns the parsed form of a text, from the cache if possible.
func parseCached(text string) (parsedConstraint, *ParseError) {
	if len(text) <= maxCachedText {
		if p, ok := parseCache.Get(cache.Content{[]byte(text)}); ok {
			return p, nil
		}
	}
	c, perr := parse(text)
	if perr != nil {
		return parsedConstraint{}, perr
	}
	p := parsedConstraint{clauses: c, constraint: Constraint{canonical: c.String()}}
	if n := len(p.constraint.canonical); n > MaxConstraint {
		return parsedConstraint{}, newParseError("", ErrTooLong, "the canonical form has %d bytes, the limit is %d", n, MaxConstraint)
	}
	parseCache.Put(cache.Content{[]byte(text)}, p)
	return p, nil
}

// String returns the canonical form: tokens in a fixed order separated by one
// space, alternatives sorted, hexadecimal in lower case, SEC always written.
func (c Constraint) String() string { return c.canonical }

// IsZero reports whether c is the zero Constraint.
func (c Constraint) IsZero() bool { return c.canonical == "" }

// Insecure reports whether c accepts debug enclaves, and therefore no others. The keys of such a constraint are derived in
// a separate realm, so they never equal production keys.
func (c Constraint) Insecure() bool {
	return slices.Contains(strings.Fields(c.canonical), "SEC:"+string(Insecure))
}

// Recent reports whether c has an EVALUATION, ADVISORY or GRACE token. These need feature level 5; see FeatureLevel.
func (c Constraint) Recent() bool {
	return slices.ContainsFunc(strings.Fields(c.canonical), func(token string) bool {
		key, _, _ := strings.Cut(token, ":")
		return key == evaluationToken || key == advisoryToken || key == graceToken
	})
}

// OtherMakers reports whether c has a token for AMD machines or a PCR token for VMs on Azure. These need feature level 8;
// see FeatureLevel.
func (c Constraint) OtherMakers() bool {
	return slices.ContainsFunc(strings.Fields(c.canonical), func(token string) bool {
		key, _, _ := strings.Cut(token, ":")
		return slices.Contains(machineTokens, key)
	})
}

// FeatureLevel returns the lowest feature level of a cluster at which all nodes can parse c. Software releases that add
// tokens introduce a new level.
func (c Constraint) FeatureLevel() uint64 {
	parsed, perr := parseCached(c.canonical)
	switch {
	case perr != nil: // only the zero Constraint fails to parse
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

// Grace returns the value of the GRACE token, or 0 without one. If c is a line of a cluster's node policy, this is how long
// the cluster accepts collateral after its next update was due. Check ignores it. The code that verifies evidence must pass
// it to attest.WithGrace.
func (c Constraint) Grace() time.Duration {
	if !strings.Contains(c.canonical, graceToken) {
		return 0
	}
	for _, token := range strings.Fields(c.canonical) {
		if value, ok := strings.CutPrefix(token, graceToken+":"); ok {
			if p, err := period.Parse(value); err == nil {
				return time.Duration(p.Days) * 24 * time.Hour
			}
		}
	}
	return 0
}

// GraceOf returns the longest Grace among the lines of a node policy. It ignores lines that this build cannot parse.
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

// Governed returns the constraint POLICY:<id>, which refers to a governed policy: one that its approvers can change.
func Governed(id [governedSize]byte) Constraint {
	return Constraint{governedToken + ":" + hex.EncodeToString(id[:])}
}

// Governed returns the id of the governed policy that c refers to. It reports false if c is not such a reference. Only the
// cluster that holds the policy can decide whether evidence satisfies it.
func (c Constraint) Governed() (id [governedSize]byte, ok bool) {
	text, ok := strings.CutPrefix(c.canonical, governedToken+":")
	if !ok {
		return id, false
	}
	_, err := hex.Decode(id[:], []byte(text))
	return id, err == nil
}

// parse parses and validates the tokens of a text, without using the cache.
func parse(text string) (*clauses, *ParseError) {
	if len(text) > MaxConstraint {
		return nil, newParseError("", ErrTooLong, "%d bytes, the limit is %d", len(text), MaxConstraint)
	}
	c := &clauses{sec: Stale, fields: map[string][]byte{}}
	seen := map[string]bool{}
	for _, token := range strings.FieldsFunc(text, isSpace) {
		key, perr := c.addToken(token, seen)
		if perr != nil {
			return nil, perr
		}
		seen[key] = true
	}
	if seen[governedToken] && len(seen) > 1 {
		return nil, newParseError(governedToken, ErrUnused, "a policy reference cannot be combined with other tokens")
	}
	c.aws = c.findAWSKind()
	if perr := c.validate(); perr != nil {
		return nil, perr
	}
	return c, nil
}

// addToken parses one token, stores it in c, and returns its key. The set "seen" holds the keys of the earlier tokens.
func (c *clauses) addToken(token string, seen map[string]bool) (string, *ParseError) {
	key, value, hasColon := strings.Cut(token, ":")
	if perr := checkAWSRegisterToken(key); perr != nil {
		return "", perr
	}
	if intended := tokenForFieldName[strings.ToUpper(key)]; intended != "" {
		return "", newParseError(key, ErrUnknown, "write %s:<value>", intended)
	}
	isFlag := slices.Contains(flagTokens, key)
	switch {
	case !hasColon && strings.Count(key, "/") == 1:
		return "", newParseError(key, ErrUnknown, "if this is a policy's name, write its id instead, which 'claviger policy show TEAM/NAME --constraint' prints")
	case !slices.Contains(canonicalOrder, key):
		return "", newParseError(key, ErrUnknown, "known tokens, in capitals: %s", strings.Join(canonicalOrder, " "))
	case seen[key] && !slices.Contains(repeatableTokens, key):
		return "", newParseError(key, ErrDuplicate, "it may appear only once; remove one")
	case isFlag && hasColon:
		return "", newParseError(key, ErrValue, "it takes no value; write it without a colon")
	case !isFlag && value == "":
		return "", newParseError(key, ErrEmpty, "write %s:<value>, without a space after the colon", key)
	}
	return key, c.setToken(key, value)
}

func isSpace(r rune) bool { return r == ' ' || r == '\t' || r == '\n' || r == '\r' }

// String returns the canonical form.
func (c *clauses) String() string {
	var tokens []string
	for _, key := range canonicalOrder {
		if slices.Contains(flagTokens, key) && c.hasToken(key) {
			tokens = append(tokens, key)
		}
		for _, v := range c.canonicalValues(key) {
			tokens = append(tokens, key+":"+v)
		}
	}
	return strings.Join(tokens, " ")
}
