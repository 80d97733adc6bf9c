package strictjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"unicode/utf8"
)

// Explain says for people where encoding/json has refused a text, and how to mend what they often write. No value of the text is in it.
// Other errors stay.
func Explain(raw []byte, err error) error {
	if err == nil {
		return nil
	}
	var whole json.RawMessage
	if syntax, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(raw, &whole)); ok {
		return malformed(raw, syntax)
	}
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return fmt.Errorf("line %d: %swant %s", lineOf(raw, wrong.Offset), named(wrong.Field), kindOf(wrong.Type))
	}
	return err
}

func lineOf(raw []byte, offset int64) int {
	return 1 + bytes.Count(raw[:min(max(offset-1, 0), int64(len(raw)))], []byte("\n"))
}

func named(field string) string {
	if field == "" {
		return ""
	}
	return field + ": "
}

func kindOf(t reflect.Type) string {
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

// malformed names the character at which a text stops to be JSON.
func malformed(raw []byte, err *json.SyntaxError) error {
	at := int(min(max(err.Offset-1, 0), int64(len(raw))))
	line, before, rest := lineOf(raw, err.Offset), bytes.TrimSpace(raw[:at]), raw[at:]
	advice := ""
	switch c, _ := utf8.DecodeRune(rest); {
	case len(bytes.TrimSpace(raw)) == 0:
		return errors.New("it is empty")
	case err.Error() == "unexpected end of JSON input":
		return fmt.Errorf("line %d: unexpected end of input", line)
	case (c == '}' || c == ']') && bytes.HasSuffix(before, []byte(",")):
		advice = "remove the comma before it"
	case c == '/' || c == '#':
		advice = "JSON has no comments"
	case c == '\'' || c == '“' || c == '”' || c == '„' || c == '‘' || c == '’':
		advice = "write plain double quotes"
	case c == '\u00a0':
		advice = "write a plain space"
	}
	if advice != "" {
		c, _ := utf8.DecodeRune(rest)
		return fmt.Errorf("line %d: unexpected %q: %s", line, c, advice)
	}
	return fmt.Errorf("line %d: %w", line, err)
}
