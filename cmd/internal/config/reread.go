package config

import (
	"fmt"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Reread is a text without quotes that looks like a number or a truth value. It is taken as it stands; releases up to 9879491
// made the value first and the text from that, so what they have named after it has another name.
type Reread struct {
	Key    string // with those above it: sim.image
	Line   int
	Text   string // as it stands, and is read
	Before string // as those releases have read it
}

// String says what to write for either meaning.
func (r Reread) String() string {
	key := r.Key[strings.LastIndexByte(r.Key, '.')+1:]
	return fmt.Sprintf("line %d: %s: %s has no quotes, and software releases up to 9879491 read it as %s: write %[2]s: '%[4]s' to keep their behaviour, or %[2]s: '%[3]s' for the literal value",
		r.Line, key, r.Text, r.Before)
}

// before returns what those releases have read for a text.
func before(n *yaml.Node) string {
	var value any
	if n.Style != 0 || n.Decode(&value) != nil {
		return n.Value
	}
	switch v := value.(type) {
	case int:
		return strconv.Itoa(v)
	case int64:
		return strconv.FormatInt(v, 10)
	case uint64:
		return strconv.FormatUint(v, 10)
	case bool:
		return strconv.FormatBool(v)
	case float64:
		if strings.Contains(n.Value, ".") { // 1e3 was text to them
			return fmt.Sprint(v)
		}
	}
	return n.Value
}
