package policy

import (
	"slices"
	"strings"
	"unicode"

	"github.com/claviger/claviger/internal/textfile"
)

// ReadConstraint reads a constraint as people type and paste it: from a page, a ticket or a file. Beyond what
// ParseConstraint takes, there may be commas and any white space between tokens, quotation marks around the whole, spaces
// around a colon or an equals sign in its place, keys and words in lower case, 0x before a measurement, and a measurement
// that is broken into lines. The result is the same Constraint, with the same canonical form; what programs send to each
// other is read by ParseConstraint. A TD by registers of zeros, which nothing satisfies, is refused here.
func ReadConstraint(text string) (Constraint, error) {
	if len(text) > MaxConstraint {
		return Constraint{}, refuse("", ErrTooLong, "%d bytes, the limit is %d", len(text), MaxConstraint)
	}
	plain, err := textfile.Text([]byte(text))
	if err != nil {
		return Constraint{}, refuse("", ErrValue, "this is %v", err)
	}
	if strings.Contains(string(plain), "…") || strings.Contains(string(plain), "...") {
		return Constraint{}, refuse("", ErrValue, "a value is abbreviated: write all of its digits instead of the dots")
	}
	var tokens []string
	for _, word := range strings.FieldsFunc(strings.Map(typed, string(plain)), separates) {
		if last := len(tokens) - 1; last >= 0 && continues(tokens[last], word) {
			tokens[last] += word
			continue
		}
		tokens = append(tokens, word)
	}
	for i, token := range tokens {
		tokens[i] = spelled(token)
	}
	c, err := ParseConstraint(strings.Join(tokens, " "))
	if err != nil {
		return Constraint{}, err
	}
	if parsed, perr := parse(c.canonical); perr == nil && parsed.unmeasured() != "" {
		return Constraint{}, refuse(parsed.unmeasured(), ErrValue, "all zeros prove nothing: no kernel was measured there, and the host could boot any. %s", hintUnmeasured)
	}
	return c, nil
}

// typed replaces characters that look like what a constraint is written in, and drops those that nobody sees.
func typed(r rune) rune {
	switch {
	case strings.ContainsRune("=：꞉", r):
		return ':'
	case unicode.Is(unicode.Cf, r): // marks, joiners, soft hyphens
		return -1
	}
	return r
}

// separates says whether r stands between tokens.
func separates(r rune) bool {
	return unicode.IsSpace(r) || strings.ContainsRune(",;，；、\"'`“”„‘’«»", r)
}

// continues says whether word is the rest of token: its colon, its value, or more digits of a measurement that was broken
// into lines.
func continues(token, word string) bool {
	key, value, colon := strings.Cut(token, ":")
	if (colon && value == "") || (!colon && strings.HasPrefix(word, ":")) {
		return true
	}
	return colon && isHex(word) && len(digits(value)) < 2*measurementSize(strings.ToUpper(key))
}

// measurementSize is the size in bytes of the measurement that a key takes, 0 for all others.
func measurementSize(key string) int {
	switch key {
	case "C", "S", governedToken:
		return 32
	case "TD", "SNP", "SNPKEY":
		return 48
	}
	return fieldSizes[key]
}

func digits(value string) string {
	return strings.TrimPrefix(strings.TrimPrefix(value, "0x"), "0X")
}

func isHex(text string) bool { return strings.Trim(text, "0123456789abcdefABCDEF") == "" }

// spelled writes key and value of a token as ParseConstraint wants them. What it does not know stays as it is, for the error.
func spelled(token string) string {
	key, value, colon := strings.Cut(token, ":")
	upper := strings.ToUpper(key)
	if !slices.Contains(canonicalOrder, upper) {
		return token
	}
	switch {
	case !colon:
		return upper
	case measurementSize(upper) > 0:
		return upper + ":" + digits(value)
	case upper == "SEC", upper == "EXPIRE", upper == advisoryToken, upper == graceToken:
		return upper + ":" + strings.ToUpper(value)
	}
	if upper == cpuToken || upper == amdTCBToken {
		return upper + ":" + strings.ToLower(value)
	}
	return upper + ":" + value
}
