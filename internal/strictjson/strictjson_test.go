package strictjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"reflect"
	"strings"
	"testing"
)

type part struct {
	Size int `json:"size"`
}

type whole struct {
	Name  string `json:"name"`
	Parts []part `json:"parts"`
}

// nestArrays is n arrays in each other.
func nestArrays(n int) string { return strings.Repeat("[", n) + strings.Repeat("]", n) }

// Check accepts exactly one JSON value, without duplicate keys and within the depth limit, which is 4 here.
func TestForm(t *testing.T) {
	t.Parallel()
	for text, good := range map[string]bool{
		`{"a":1,"b":{"a":[{"a":null},{"a":true}]}}`: true,
		`{"Ä-key":1,"ä-key":2}`:                     true,
		` [1, "two"] `:                              true,
		`0`:                                         true,
		`{}`:                                        true,
		nestArrays(4):                               true,
		nestArrays(5):                               false,
		`[[[[1]]]]`:                                 true,
		`{"a":1,"a":1}`:                             false,
		`[{"a":{"b":1,"b":2}}]`:                     false,
		`{"a":1,"\u0061":1}`:                        false,
		`{}{}`:                                      false,
		`{} x`:                                      false,
		`{"a":1`:                                    false,
		`{"a"`:                                      false,
		`{"a":}`:                                    false,
		`[1,`:                                       false,
		``:                                          false,
	} {
		err := Check([]byte(text), 4)
		if (err == nil) != good {
			t.Errorf("Check(%s) = %v, want success: %t", text, err, good)
		}
		if err != nil && !errors.Is(err, ErrForm) {
			t.Errorf("Check(%s) = %v, want any error to be ErrForm", text, err)
		}
	}
}

// closed and open say whether Decode and DecodeOpen must accept the text. Only DecodeOpen allows unknown fields, and both refuse
// duplicate keys and keys that are not lower-case ASCII.
func TestDecode(t *testing.T) {
	t.Parallel()
	const full = `{"name":"n","parts":[{"size":1},{"size":2}]}`
	want := whole{"n", []part{{1}, {2}}}
	for text, tt := range map[string]struct{ closed, open bool }{
		full: {true, true},
		`{"name":"n","parts":[{"size":1,"grown":{"x":[0]}},{"size":2}],"later":"y"}`: {false, true},
		`{"name":"n","parts":[{"size":1},{"size":2}],"Name":"m"}`:                    {},
		`{"name":"n","parts":[{"size":1},{"size":2,"ſize":3}]}`:                      {},
		`{"name":"n","parts":[{"size":1},{"size":2}],"later":{"y":1,"y":2}}`:         {},
		`{"name":"n","parts":[{"size":1},{"size":2}],"later":{"Y":1}}`:               {},
		`{"name":"n","parts":[{"size":1},{"size":2}],"":1}`:                          {},
		`{"name":"n","name":"n","parts":[{"size":1},{"size":2}]}`:                    {},
		`{"name":1,"parts":[{"size":1},{"size":2}]}`:                                 {},
		full + `1`: {},
	} {
		for form, read := range map[string]func([]byte, int, any) error{"closed": Decode, "open": DecodeOpen} {
			var got whole
			err := read([]byte(text), 8, &got)
			good := (form == "open" && tt.open) || (form == "closed" && tt.closed)
			if good != (err == nil) {
				t.Errorf("%s decoding of %s: %v, want success: %t", form, text, err, good)
			}
			if good && !reflect.DeepEqual(got, want) {
				t.Errorf("%s decoding of %s = %+v, want %+v", form, text, got, want)
			}
			if err != nil && !errors.Is(err, ErrForm) {
				t.Errorf("%s decoding of %s: %v, want ErrForm", form, text, err)
			}
		}
	}
}

// What people often write into JSON is refused with its line and its cause, and without the value.
func TestErrorsNameTheCause(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"":                                   "it is empty",
		"{\n\"name\": \"a\",\n}\n":           "line 3: unexpected '}': remove the comma before it",
		"{\"parts\": [{},\n]}":               "line 2: unexpected ']': remove the comma before it",
		"// a part\n{}":                      "line 1: unexpected '/': JSON has no comments",
		"{\n“name”: \"a\"}":                  "line 2: unexpected '“': write plain double quotes",
		"{\n\n'name': 1}":                    "line 3: unexpected '\\'': write plain double quotes",
		"{\u00a0\"name\": \"a\"}":            "line 1: unexpected '\\u00a0': write a plain space",
		"{\"name\":\n":                       "line 1: unexpected end of input",
		"{\n\"name\": secret}":               "line 2: invalid character 's' looking for beginning of value",
		"{\n\"name\": 5}":                    "line 2: name: want text in quotes",
		"{\"parts\":\n[{\"size\": \"77\"}]}": "line 2: parts.size: want a whole number without quotes",
		"{\"parts\": [{\"size\": 1.5}]}":     "line 1: parts.size: want a whole number without quotes",
		"{\"parts\": {}}":                    "line 1: parts: want a list",
		"{\"name\": \"a\",\n\"name\": 1}":    "line 2: key \"name\" appears twice",
	} {
		var v whole
		if err := Decode([]byte(text), 4, &v); err == nil || err.Error() != ErrForm.Error()+": "+want {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

// encoding/json ignores case, so only lower-case ASCII keys are allowed: each field then has one spelling.
func TestKeysMustBeLowerCaseFieldNames(t *testing.T) {
	t.Parallel()
	for key, good := range map[string]bool{"a": true, "z": true, "0": true, "9": true, "_": true, "a_9z": true, "": false, "A": false, "Z": false,
		"`": false, "{": false, "/": false, ":": false, "-": false, " ": false, "aK": false, "é": false} {
		if isFieldName(key) != good {
			t.Errorf("isFieldName(%q) = %v, want %v", key, !good, good)
		}
	}
}

// DecodeOpen accepts all that Decode does, with the same result, and that result survives a round trip.
func FuzzOpen(f *testing.F) {
	for _, text := range []string{`{"name":"n","parts":[{"size":1,"x":[{}]}],"later":1}`, `{"name":"a","Name":"b"}`, `[`, `{"parts":null}`} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		var open, closed, again whole
		if err := DecodeOpen(raw, 8, &open); err != nil {
			if Decode(raw, 8, &closed) == nil {
				t.Fatalf("refused where grown values are taken: %v", err)
			}
			return
		}
		if Decode(raw, 8, &closed) == nil && !reflect.DeepEqual(open, closed) {
			t.Fatalf("%+v and %+v", open, closed)
		}
		text, err := json.Marshal(open)
		if err != nil {
			t.Fatal(err)
		}
		if err := Decode(text, 8, &again); err != nil || !reflect.DeepEqual(open, again) {
			t.Fatalf("%+v became %+v, %v", open, again, err)
		}
	})
}

// The full check accepts all that the fast check accepts.
func FuzzQuick(f *testing.F) {
	for _, text := range []string{`{"a":1,"b":{"a":[{"a":null},{"a":true}]}}`, `{"a":1,"a":1}`, `{"a":1,"\u0061":1}`, ` [1e999, -0.5 ] `, nestArrays(4), nestArrays(5), `{"a":{"b":"\\"},"c":"\""}`,
		`{"\xff":1,"\xfe":1}`, `{"a b":1}`, `{}{}`, `7`, "", strings.Repeat("9", 400), `{"a":"e","b":false}`} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		for _, members := range []bool{true, false} {
			if !passesFastCheck(raw, 4, members) {
				continue
			}
			dec := json.NewDecoder(bytes.NewReader(raw))
			if err := checkValue(dec, 4, members); err != nil {
				t.Fatalf("%q is in order, and then: %v", raw, err)
			}
			if _, err := dec.Token(); err != io.EOF {
				t.Fatalf("%q is in order, and then there is more: %v", raw, err)
			}
		}
	})
}

// Typical requests pass the fast check without allocating.
func TestFastCheck(t *testing.T) {
	for text, want := range map[string]bool{
		`{"constraint":"C:00","name":"db","version":{"generation":1,"counter":0},"list":[true,null,-1.5,"\u00e9"]}`: true,
		`{"a":{"x":1,"y":2},"b":{"x":1,"y":2}}`:  true,
		`{"a":{"x":1,"x":2}}`:                    false,
		`{"a":1e2}`:                              false, // valid, but exponents are left to the full check
		"{" + strings.Repeat(`"a":[{`, 4) + "}]": false,
	} {
		raw := []byte(text)
		if got := passesFastCheck(raw, 4, true); got != want {
			t.Errorf("passesFastCheck(%s) = %v, want %v", text, got, want)
		}
		if !want {
			continue
		}
		// Measure without json.Valid, which allocates at random under the race detector because it uses a sync.Pool.
		if n := testing.AllocsPerRun(100, func() { (&fastScanner{raw: raw, structKeys: true}).scanValue(4) }); n > 0 {
			t.Errorf("%s takes %v allocations", text, n)
		}
	}
}
