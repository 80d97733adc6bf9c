package initdata

import (
	"bytes"
	"fmt"

	"github.com/BurntSushi/toml"
)

// maxNesting limits the number of brackets, braces and dots outside strings and comments, which also limits the depth of keys
// and values. A few kilobytes of nested tables make the TOML library allocate gigabytes. Valid init data needs only the
// bracket of [data].
const maxNesting = 100

type document struct {
	Version, Algorithm string
	Data               map[string]string
}

func parseTOML(text []byte) (d document, err error) {
	if countNesting(text) > maxNesting {
		return d, fmt.Errorf(
			"it has more than %d tables, arrays or dotted keys, but init data has only version, algorithm and the strings in [data]", maxNesting)
	}
	err = toml.Unmarshal(text, &d)
	return d, err
}

// countNesting counts the characters that can open a level of nesting.
func countNesting(text []byte) (count int) {
	for len(text) > 0 {
		switch text[0] {
		case '"', '\'':
			text = skipString(text)
		case '#':
			_, text, _ = bytes.Cut(text, []byte("\n"))
		case '[', '{', '.':
			count++
			text = text[1:]
		default:
			text = text[1:]
		}
	}
	return count
}

// skipString returns the text after the TOML string at the start of text. The result for a malformed string does not matter,
// because the library rejects such a string and parses nothing after it.
func skipString(text []byte) []byte {
	quote := text[:1]
	delimiter := quote
	if triple := bytes.Repeat(quote, 3); bytes.HasPrefix(text, triple) {
		delimiter = triple
	}
	for i := len(delimiter); i < len(text); i++ {
		switch {
		case text[i] == '\\' && quote[0] == '"':
			i++ // the next character is escaped
		case !bytes.HasPrefix(text[i:], delimiter):
			// This character is part of the string.
		case len(delimiter) == 1:
			return text[i+1:]
		default: // the content of a multi-line string may end with quotes
			return bytes.TrimLeft(text[i:], string(quote))
		}
	}
	return nil
}
