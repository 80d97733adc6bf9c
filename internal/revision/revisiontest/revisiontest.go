// Package revisiontest checks that the messages of an API follow the rules of package revision.
package revisiontest

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/revision"
)

// Fields checks every field that is reachable from the messages. A field must either be recorded, which means that it belongs to
// revision 1, or have a tag that names a revision from 2 to newest. Recorded fields are lines of the form "Type.field", with the
// field's encoded name.
func Fields(t *testing.T, recorded string, newest uint64, messages ...any) {
	t.Helper()
	var found []string
	first := strings.Fields(recorded)
	for _, s := range structs(messages) {
		for f := range s.Fields() {
			name, options := encoded(f)
			if !f.IsExported() || name == "-" {
				continue
			}
			line := s.Name() + "." + name
			found = append(found, line)
			if wrong := judge(f, name, options, slices.Contains(first, line), newest); wrong != "" {
				t.Errorf("%s: %s", line, wrong)
			}
		}
	}
	for _, line := range first {
		if !slices.Contains(found, line) {
			t.Errorf("%s: revision 1 has this field, and it is gone", line)
		}
	}
}

// judge describes how a field breaks the rules, if it does.
func judge(f reflect.StructField, name, options string, first bool, newest uint64) string {
	tag := revision.TagOf(f)
	text, tagged := f.Tag.Lookup("since")
	_, option, optional := strings.Cut(text, ",")
	switch {
	case f.Anonymous || name == "":
		return "a field of a message has a name of its own"
	case first && tagged:
		return "it belongs to revision 1, which its readers insist on: no tag"
	case first:
		return ""
	case !tagged:
		return fmt.Sprintf("programs of revision 1 do not know it: give it the tag `since:\"%d\"` and raise the revision if that is released", newest)
	case tag.Since < 2 || tag.Since > newest:
		return fmt.Sprintf("its tag names revision %d, want 2 to %d", tag.Since, newest)
	case optional && !tag.Hint && !tag.Signed:
		return fmt.Sprintf("its tag has the option %q, want hint or signed", option)
	case !strings.Contains(options, "omit"):
		return "a later field is left out while it is zero: omitempty or omitzero"
	case strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_") != "":
		return "names are of a-z, 0-9 and '_'"
	}
	return ""
}

// encoded returns name and options of a field in JSON, or else in CBOR.
func encoded(f reflect.StructField) (name, options string) {
	text, ok := f.Tag.Lookup("json")
	if !ok {
		text = f.Tag.Get("cbor")
	}
	name, options, _ = strings.Cut(text, ",")
	return name, options
}

// structs returns the types that messages are made of, but not those that encode themselves.
func structs(messages []any) []reflect.Type {
	var all []reflect.Type
	var walk func(reflect.Type)
	walk = func(t reflect.Type) {
		switch t.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
			walk(t.Elem())
		case reflect.Struct:
			if t == reflect.TypeFor[time.Time]() || slices.Contains(all, t) {
				return
			}
			all = append(all, t)
			for f := range t.Fields() {
				if f.IsExported() {
					walk(f.Type)
				}
			}
		}
	}
	for _, m := range messages {
		walk(reflect.TypeOf(m))
	}
	return all
}
