package config

import (
	"cmp"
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

// fitter goes through a file and the type that it is decoded into at the same time: what a scalar is depends on who reads it. It goes
// no deeper than the type does.
type fitter struct {
	restrictions []string // see Restricted

	reread []Reread
	shell  []asShell
}

// Names of the types that a scalar has in YAML.
const (
	nullTag  = "!!null"
	mergeTag = "!!merge"
)

func isNull(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.ShortTag() == nullTag }

// fit refuses what does not fit the type, and leaves a node that decodes into it.
func (f *fitter) fit(n *yaml.Node, t reflect.Type, key string) error {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if err := plain(n); err != nil || isNull(n) {
		return err
	}
	if reflect.PointerTo(t).Implements(reflect.TypeFor[yaml.Unmarshaler]()) {
		return allPlain(n)
	}
	switch t.Kind() {
	case reflect.Struct, reflect.Map:
		return f.mapping(n, t, key)
	case reflect.Slice:
		if n.Kind != yaml.SequenceNode {
			return wrong(n, key, "want a list, as in [a, b]")
		}
		for _, element := range n.Content {
			if isNull(element) {
				return wrong(element, key, "an entry is empty; write it or leave its line out") // the decoder would leave it out
			}
			if err := f.fit(element, t.Elem(), key); err != nil {
				return err
			}
		}
		return nil
	}
	if n.Kind != yaml.ScalarNode {
		return wrong(n, key, "want one value, not a list or keys")
	}
	switch t.Kind() {
	case reflect.String:
		return f.text(n, key)
	case reflect.Bool:
		var b bool
		if n.Decode(&b) != nil {
			return wrong(n, key, "%s is neither true nor false", n.Value)
		}
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64,
		reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return wholeNumber(n, t, key)
	}
	return nil
}

// plain refuses the features that let a file mean something other than what it shows.
func plain(n *yaml.Node) error {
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

// allPlain is plain for a value of any form, which a type reads by itself.
func allPlain(n *yaml.Node) error {
	if err := plain(n); err != nil {
		return err
	}
	for _, below := range n.Content {
		if err := allPlain(below); err != nil {
			return err
		}
	}
	return nil
}

func wrong(n *yaml.Node, key, format string, args ...any) error {
	if key != "" {
		key += ": "
	}
	return fmt.Errorf("%w: line %d: %s%s", ErrInvalid, n.Line, key, redact.Text(fmt.Sprintf(format, args...), n.Value))
}

func (f *fitter) mapping(n *yaml.Node, t reflect.Type, key string) error {
	if n.Kind != yaml.MappingNode {
		return wrong(n, key, "want keys and their values, as in %s", strings.Join(keysOf(t), ": …, ")+": …")
	}
	lines := map[string]int{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		name, value := n.Content[i], n.Content[i+1]
		if err := plain(name); err != nil {
			return err
		}
		if t.Kind() == reflect.Map && t.Key().Kind() == reflect.Int { // JSON has such keys in quotes, and 04 would replace 4
			var number int
			if err := wholeNumber(name, t.Key(), key); err != nil || name.Decode(&number) != nil {
				return cmp.Or(err, wrong(name, key, "want a number as the key"))
			}
			name.Value, name.Tag = strconv.Itoa(number), "!!int"
		}
		below := strings.TrimPrefix(key+"."+name.Value, ".")
		if before := lines[name.Value]; before != 0 {
			return wrong(name, below, "the key is already defined in line %d", before)
		}
		lines[name.Value] = name.Line
		valueType := typeOf(t, name.Value)
		if valueType == nil || name.Kind != yaml.ScalarNode {
			return wrong(name, "", "there is no key %.100q; the keys here are %s", name.Value, strings.Join(keysOf(t), ", "))
		}
		if err := f.fit(value, valueType, below); err != nil {
			return err
		}
		if err := f.filled(name, value, below); err != nil {
			return err
		}
	}
	return nil
}

// typeOf returns the type of what a key holds, or nil.
func typeOf(t reflect.Type, name string) reflect.Type {
	if t.Kind() == reflect.Map {
		return t.Elem()
	}
	for field := range t.Fields() {
		tag, options, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		switch {
		case options == "inline":
			if found := typeOf(field.Type, name); found != nil {
				return found
			}
		case tag != "" && tag != "-" && tag == name:
			return field.Type
		}
	}
	return nil
}

// keysOf lists the keys of a struct.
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

// text notes a scalar that has been read as something else.
func (f *fitter) text(n *yaml.Node, key string) error {
	if strings.Contains(n.Value, string(replacement)) {
		return wrong(n, key, "%s has characters that are not UTF-8: save the file as UTF-8", n.Value)
	}
	if textfile.ForShell(n.Value) {
		f.shell = append(f.shell, asShell{n, key})
	}
	if before := before(n); before != n.Value {
		f.reread = append(f.reread, Reread{Key: key, Line: n.Line, Text: n.Value, Before: before})
	}
	return nil
}

// maxExact is the largest number up to which a float64 tells all whole numbers apart.
const maxExact = 1 << 53

// wholeNumber refuses what the decoder would cut down to a whole number, and what can be read in two ways.
func wholeNumber(n *yaml.Node, t reflect.Type, key string) error {
	digits := strings.TrimLeft(strings.ReplaceAll(n.Value, "_", ""), "+-")
	octal, err := strconv.ParseInt(digits, 8, 64)
	if decimal, e := strconv.ParseInt(digits, 10, 64); digits != "" && digits[0] == '0' && err == nil && e == nil && octal != decimal {
		return wrong(n, key, "%s may mean %d or %d; write it without the leading zero", n.Value, decimal, octal)
	}
	if n.Style&(yaml.SingleQuotedStyle|yaml.DoubleQuotedStyle) != 0 {
		n.Style, n.Tag = 0, "" // "7" is 7 where a number is wanted
	}
	if n.Decode(reflect.New(t).Interface()) != nil {
		return wrong(n, key, "%s is not a whole number in its range", n.Value)
	}
	if v, err := strconv.ParseFloat(n.Value, 64); n.ShortTag() == "!!float" && ((err != nil && !errors.Is(err, strconv.ErrRange)) || v != math.Trunc(v) || math.Abs(v) > maxExact) {
		return wrong(n, key, "%s is not a whole number in its range", n.Value)
	}
	return nil
}
