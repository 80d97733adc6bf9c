package strictjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"
)

// Explain rewrites an error that encoding/json returned for raw, so that it gives the line number and advice on common
// mistakes. The message contains no value from the input. Explain returns other errors unchanged.
func Explain(raw []byte, err error) error {
	if err == nil {
		return nil
	}
	// Parse raw again, so that a syntax error is explained first, with an offset from the start of the input.
	var whole json.RawMessage
	if syntax, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(raw, &whole)); ok {
		return explainSyntaxError(raw, syntax)
	}
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return fmt.Errorf("line %d: %swant %s", lineOf(raw, wrong.Offset), fieldPrefix(wrong.Field), describeType(wrong.Type))
	}
	return err
}

// lineOf returns the number of the line at which a decoder stopped after reading offset bytes.
func lineOf(raw []byte, offset int64) int {
	lastRead := min(max(offset-1, 0), int64(len(raw))) // the index of the last byte read, kept within raw
	return 1 + bytes.Count(raw[:lastRead], []byte("\n"))
}

// fieldPrefix leaves out the indexes of lists, which Go 1.27 has in a field's path and Go 1.26 has not. The line number shows the place.
func fieldPrefix(field string) string {
	isIndex := func(part string) bool { return strings.Trim(part, "0123456789") == "" }
	names := slices.DeleteFunc(strings.Split(field, "."), isIndex)
	if len(names) == 0 {
		return ""
	}
	return strings.Join(names, ".") + ": "
}

func describeType(t reflect.Type) string {
	switch t.Kind() {
	case reflect.String:
		return "text in quotes"
	case reflect.Bool:
		return "true or false"
	case reflect.Slice, reflect.Array:
		if t.Elem().Kind() == reflect.Uint8 {
			return "text in quotes"
		}
		return "a list"
	case reflect.Struct, reflect.Map, reflect.Pointer:
		return "an object"
	case reflect.Float32, reflect.Float64:
		return "a number"
	}
	return "a whole number without quotes"
}

// explainSyntaxError describes the first character at which the input is not valid JSON.
func explainSyntaxError(raw []byte, err *json.SyntaxError) error {
	at := int(min(max(err.Offset-1, 0), int64(len(raw)))) // Offset counts the offending byte, so its index is one less
	line := lineOf(raw, err.Offset)
	if len(bytes.TrimSpace(raw)) == 0 {
		return errors.New("it is empty")
	}
	if err.Error() == "unexpected end of JSON input" {
		return fmt.Errorf("line %d: unexpected end of input", line)
	}

	// Go 1.26 stops after the first byte of a character, and Go 1.27 after its last.
	if last, size := utf8.DecodeLastRune(raw[:min(at+1, len(raw))]); last != utf8.RuneError {
		at -= size - 1
	}
	c, _ := utf8.DecodeRune(raw[at:])
	if advice := adviceFor(c, bytes.TrimSpace(raw[:at])); advice != "" {
		return fmt.Errorf("line %d: unexpected %q: %s", line, c, advice)
	}
	return fmt.Errorf("line %d: %w", line, err)
}

// adviceFor returns advice for the unexpected character c, given the input that precedes it. It returns "" if it has none.
func adviceFor(c rune, preceding []byte) string {
	switch c {
	case '}', ']':
		if bytes.HasSuffix(preceding, []byte(",")) {
			return "remove the comma before it"
		}
	case '/', '#':
		return "JSON has no comments"
	case '\'', '“', '”', '„', '‘', '’':
		return "write plain double quotes"
	case '\u00a0':
		return "write a plain space"
	}
	return ""
}
