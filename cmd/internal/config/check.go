package config

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/textfile"
)

// checker walks a YAML document together with the Go type that it will be decoded into, because the meaning of a scalar
// depends on its destination. It descends only as deep as the type does.
type checker struct {
	restrictions []string // see Restricted

	reread      []Reread     // strings that early software releases read differently
	shellValues []shellValue // strings that look as if a shell should expand them
}

// YAML tags.
const (
	nullTag  = "!!null"
	mergeTag = "!!merge"
)

func isNull(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.ShortTag() == nullTag }

// checkNode verifies that n can be decoded into the type t, and normalizes the integers in it. The key is n's dotted path,
// for error messages.
func (c *checker) checkNode(n *yaml.Node, t reflect.Type, key string) error {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if err := checkFeatures(n); err != nil {
		return err
	}
	if isNull(n) {
		return nil
	}
	if reflect.PointerTo(t).Implements(reflect.TypeFor[yaml.Unmarshaler]()) {
		return checkFeaturesRecursively(n)
	}
	switch t.Kind() {
	case reflect.Struct, reflect.Map:
		return c.checkMapping(n, t, key)
	case reflect.Slice:
		if n.Kind != yaml.SequenceNode {
			return invalidAt(n, key, "want a list, as in [a, b]")
		}
		for _, element := range n.Content {
			if isNull(element) {
				return invalidAt(element, key, "an entry is empty; write it or leave its line out") // the decoder would silently drop it
			}
			if err := c.checkNode(element, t.Elem(), key); err != nil {
				return err
			}
		}
		return nil
	}
	if n.Kind != yaml.ScalarNode {
		return invalidAt(n, key, "want one value, not a list or keys")
	}
	switch t.Kind() {
	case reflect.String:
		return c.checkString(n, key)
	case reflect.Bool:
		var b bool
		if n.Decode(&b) != nil {
			return invalidAt(n, key, "%s is neither true nor false", n.Value)
		}
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64,
		reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return checkInteger(n, t, key)
	}
	return nil
}

// checkFeatures refuses the YAML features that let a file mean something other than what it shows.
func checkFeatures(n *yaml.Node) error {
	what := ""
	switch {
	case n.Anchor != "":
		what = "anchors"
	case n.Kind == yaml.AliasNode:
		what = "aliases"
	case n.ShortTag() == mergeTag:
		what = "merge keys"
	case n.Style&yaml.TaggedStyle != 0:
		what = "tags"
	default:
		return nil
	}
	return fmt.Errorf("%w: line %d: %s; write the value out where it is used", ErrFeature, n.Line, what)
}

// checkFeaturesRecursively applies checkFeatures to a whole subtree. It is used for types that decode themselves.
func checkFeaturesRecursively(n *yaml.Node) error {
	if err := checkFeatures(n); err != nil {
		return err
	}
	for _, child := range n.Content {
		if err := checkFeaturesRecursively(child); err != nil {
			return err
		}
	}
	return nil
}

// invalidAt returns an ErrInvalid for the line of n. It redacts credentials in n's value from the message.
func invalidAt(n *yaml.Node, key, format string, args ...any) error {
	if key != "" {
		key += ": "
	}
	return fmt.Errorf("%w: line %d: %s%s", ErrInvalid, n.Line, key, redact.Text(fmt.Sprintf(format, args...), n.Value))
}

func (c *checker) checkMapping(n *yaml.Node, t reflect.Type, key string) error {
	if n.Kind != yaml.MappingNode {
		return invalidAt(n, key, "want keys and their values, as in %s", strings.Join(keysOf(t), ": …, ")+": …")
	}
	lines := map[string]int{}
	for i := 0; i+1 < len(n.Content); i += 2 { // Content alternates between keys and values
		name := n.Content[i]
		value := n.Content[i+1]
		if err := checkFeatures(name); err != nil {
			return err
		}
		if t.Kind() == reflect.Map && t.Key().Kind() == reflect.Int {
			if err := normalizeIntegerKey(name, t.Key(), key); err != nil {
				return err
			}
		}
		childKey := strings.TrimPrefix(key+"."+name.Value, ".")
		if earlier := lines[name.Value]; earlier != 0 {
			return invalidAt(name, childKey, "the key is already defined in line %d", earlier)
		}
		lines[name.Value] = name.Line
		valueType := valueTypeOf(t, name.Value)
		if valueType == nil || name.Kind != yaml.ScalarNode {
			return invalidAt(name, "", "there is no key %.100q; the keys here are %s", name.Value, strings.Join(keysOf(t), ", "))
		}
		if err := c.checkNode(value, valueType, childKey); err != nil {
			return err
		}
		if err := c.checkRestriction(name, value, childKey); err != nil {
			return err
		}
	}
	return nil
}

// normalizeIntegerKey rewrites an integer map key in its canonical form. That accepts the quoted keys of JSON, and lets
// the check for duplicates see that 04 and 4 are the same key.
func normalizeIntegerKey(name *yaml.Node, t reflect.Type, key string) error {
	if err := checkInteger(name, t, key); err != nil {
		return err
	}
	var number int
	if name.Decode(&number) != nil {
		return invalidAt(name, key, "want a number as the key")
	}
	name.Value = strconv.Itoa(number)
	name.Tag = "!!int"
	return nil
}

// valueTypeOf returns the type of the value that a struct or map type has for a YAML key, or nil if there is no such key.
func valueTypeOf(t reflect.Type, name string) reflect.Type {
	if t.Kind() == reflect.Map {
		return t.Elem()
	}
	for field := range t.Fields() {
		tag, options, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		switch {
		case options == "inline":
			if found := valueTypeOf(field.Type, name); found != nil {
				return found
			}
		case tag != "" && tag != "-" && tag == name:
			return field.Type
		}
	}
	return nil
}

// keysOf lists the YAML keys of a struct, for error messages. For a map, it returns an example key.
func keysOf(t reflect.Type) (keys []string) {
	if t.Kind() != reflect.Struct {
		return []string{"a"}
	}
	for field := range t.Fields() {
		tag, options, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		switch {
		case options == "inline":
			keys = append(keys, keysOf(field.Type)...)
		case tag != "" && tag != "-":
			keys = append(keys, tag)
		}
	}
	return keys
}

// checkString refuses invalid UTF-8 in a string. It also records the string in c.shellValues or c.reread, if it belongs there.
func (c *checker) checkString(n *yaml.Node, key string) error {
	if strings.Contains(n.Value, string(replacement)) { // the character that stands in for invalid bytes
		return invalidAt(n, key, "%s has characters that are not UTF-8: save the file as UTF-8", n.Value)
	}
	if textfile.ForShell(n.Value) {
		c.shellValues = append(c.shellValues, shellValue{node: n, key: key})
	}
	if legacy := legacyText(n); legacy != n.Value {
		c.reread = append(c.reread, Reread{Key: key, Line: n.Line, Text: n.Value, Before: legacy})
	}
	return nil
}

// maxExact is the limit up to which a float64 represents every integer exactly.
const maxExact = 1 << 53

// checkInteger refuses a number that the decoder would truncate to an integer, and one that could be octal or decimal.
func checkInteger(n *yaml.Node, t reflect.Type, key string) error {
	digits := strings.TrimLeft(strings.ReplaceAll(n.Value, "_", ""), "+-")
	if strings.HasPrefix(digits, "0") {
		octal, octalErr := strconv.ParseInt(digits, 8, 64)
		decimal, decimalErr := strconv.ParseInt(digits, 10, 64)
		if octalErr == nil && decimalErr == nil && octal != decimal {
			return invalidAt(n, key, "%s may mean %d or %d; write it without the leading zero", n.Value, decimal, octal)
		}
	}
	if n.Style&(yaml.SingleQuotedStyle|yaml.DoubleQuotedStyle) != 0 { // accept "7" for 7
		n.Style = 0
		n.Tag = ""
	}
	if n.Decode(reflect.New(t).Interface()) != nil {
		return invalidAt(n, key, "%s is not a whole number in its range", n.Value)
	}
	if n.ShortTag() == "!!float" && !isExactInteger(n.Value) {
		return invalidAt(n, key, "%s is not a whole number in its range", n.Value)
	}
	return nil
}

// isExactInteger reports whether a floating-point literal, such as 1e3, is an integer that a float64 represents exactly.
func isExactInteger(text string) bool {
	v, err := strconv.ParseFloat(text, 64)
	if err != nil && !errors.Is(err, strconv.ErrRange) {
		return false
	}
	return v == math.Trunc(v) && math.Abs(v) <= maxExact
}
