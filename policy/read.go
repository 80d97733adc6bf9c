package policy

import (
	"slices"
	"strings"
	"unicode"

	"github.com/claviger/claviger/internal/textfile"
)

// ReadConstraint parses a constraint as people type it, or paste it from a web page, a ticket or a file. In addition to
// what ParseConstraint accepts, it allows:
//
//   - commas and any white space between tokens, and quotation marks around the whole text;
//   - spaces around a colon, or an equals sign in place of the colon;
//   - keys and keywords in lower case;
//   - 0x before a measurement, and a measurement that is broken across lines.
//
// The result is the same Constraint, with the same canonical form. Use ParseConstraint for text that programs exchange.
// Unlike ParseConstraint, ReadConstraint refuses an RTMR1 or RTMR2 of all zeros, which no evidence satisfies.
func ReadConstraint(text string) (Constraint, error) {
	if len(text) > MaxConstraint {
		return Constraint{}, newParseError("", ErrTooLong, "%d bytes, the limit is %d", len(text), MaxConstraint)
	}
	plain, err := textfile.Text([]byte(text))
	if err != nil {
		return Constraint{}, newParseError("", ErrValue, "this is %v", err)
	}
	if strings.Contains(string(plain), "…") || strings.Contains(string(plain), "...") {
		return Constraint{}, newParseError("", ErrValue, "a value is abbreviated: write all of its digits instead of the dots")
	}

	normalized := strings.Map(normalizeRune, string(plain))
	var tokens []string
	for _, word := range strings.FieldsFunc(normalized, isTokenSeparator) {
		if last := len(tokens) - 1; last >= 0 && continuesToken(tokens[last], word) {
			tokens[last] += word
			continue
		}
		tokens = append(tokens, word)
	}
	for i, token := range tokens {
		tokens[i] = normalizeToken(token)
	}

	c, err := ParseConstraint(strings.Join(tokens, " "))
	if err != nil {
		return Constraint{}, err
	}
	if registers := c.zeroKernelRTMRs(); registers != "" {
		return Constraint{}, newParseError(registers, ErrValue,
			"all zeros prove nothing: no kernel was measured there, and the host could boot any. %s", hintUnmeasured)
	}
	return c, nil
}

// normalizeRune maps an equals sign and look-alikes of the colon to a colon, and drops invisible characters.
func normalizeRune(r rune) rune {
	switch {
	case strings.ContainsRune("=：꞉", r):
		return ':'
	case unicode.Is(unicode.Cf, r): // marks, joiners, soft hyphens
		return -1 // tells strings.Map to drop the character
	}
	return r
}

// isTokenSeparator reports whether r separates tokens in pasted text.
func isTokenSeparator(r rune) bool {
	return unicode.IsSpace(r) || strings.ContainsRune(",;，；、\"'`“”„‘’«»", r)
}

// continuesToken reports whether word belongs to the preceding token. It may be the token's colon, its value, or further
// digits of a measurement that was broken across lines.
func continuesToken(token, word string) bool {
	key, value, hasColon := strings.Cut(token, ":")
	if !hasColon {
		return strings.HasPrefix(word, ":")
	}
	if value == "" {
		return true
	}
	wantDigits := 2 * measurementSize(strings.ToUpper(key))
	return isHex(word) && len(trimHexPrefix(value)) < wantDigits
}

// measurementSize returns the size in bytes of the hexadecimal value that a key takes, or 0 if it takes no such value.
func measurementSize(key string) int {
	switch key {
	case "C", "S", governedToken:
		return 32
	case "TD", "SNP", "SNPKEY":
		return 48
	}
	return fieldSizes[key]
}

func trimHexPrefix(value string) string {
	return strings.TrimPrefix(strings.TrimPrefix(value, "0x"), "0X")
}

func isHex(text string) bool { return strings.Trim(text, "0123456789abcdefABCDEF") == "" }

// normalizeToken spells the key and value of a token as ParseConstraint requires. It leaves a token with an unknown key
// unchanged, so that the error shows it as it was written.
func normalizeToken(token string) string {
	key, value, hasColon := strings.Cut(token, ":")
	upper := strings.ToUpper(key)
	if !slices.Contains(canonicalOrder, upper) {
		return token
	}
	switch {
	case !hasColon:
		return upper
	case measurementSize(upper) > 0:
		return upper + ":" + trimHexPrefix(value)
	case upper == "SEC", upper == "EXPIRE", upper == advisoryToken, upper == graceToken:
		return upper + ":" + strings.ToUpper(value)
	case upper == cpuToken, upper == amdTCBToken:
		return upper + ":" + strings.ToLower(value)
	}
	return upper + ":" + value
}
