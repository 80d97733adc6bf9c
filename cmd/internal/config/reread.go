package config

import (
	"fmt"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Reread describes an unquoted string value that looks like a number or a boolean, such as 1.10. It is now read exactly as
// written. Software releases up to commit 9879491 parsed it and then formatted it again, which gives 1.1. Anything that
// those releases named after the value therefore has a different name.
type Reread struct {
	Key    string // the dotted path, such as sim.image
	Line   int
	Text   string // the value as it is written, and now read
	Before string // the value as those releases read it
}

// String returns a warning that shows how to write either of the two values.
func (r Reread) String() string {
	key := r.Key[strings.LastIndexByte(r.Key, '.')+1:]
	problem := fmt.Sprintf("line %d: %s: %s has no quotes, and software releases up to 9879491 read it as %s", r.Line, key, r.Text, r.Before)
	advice := fmt.Sprintf("write %s: '%s' to keep their behaviour, or %s: '%s' for the literal value", key, r.Before, key, r.Text)
	return problem + ": " + advice
}

// legacyText returns the string that software releases up to commit 9879491 read from a scalar.
func legacyText(n *yaml.Node) string {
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
		if strings.Contains(n.Value, ".") { // those releases kept a value without a dot, such as 1e3, as it was
			return fmt.Sprint(v)
		}
	}
	return n.Value
}
