// Package strictjson reads JSON that no two readers can read differently. A proxy and a server, or a signer and a verifier,
// must never see two meanings in one text: an object has each key once, nothing follows the value, and nesting has a bound.
//
// [Decode] and [DecodeOpen] fill Go structs. encoding/json would match their members in any case, so that "Name" and "name"
// were one member to it and two to others. Keys are therefore of a-z, 0-9 and '_' only, and member names have to be so too.
package strictjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// ErrForm says that a text is not JSON of the form that this package accepts.
var ErrForm = errors.New("not strict JSON")

// Check reports whether raw is one JSON value, nested at most depth deep, in which every object has each of its keys once.
func Check(raw []byte, depth int) error {
	return check(raw, depth, false)
}

// Decode reads one value into v. Members that v does not have are refused.
func Decode(raw []byte, depth int, v any) error {
	return decode(raw, depth, v, func(raw []byte, v any) error {
		dec := json.NewDecoder(bytes.NewReader(raw))
		dec.DisallowUnknownFields()
		return dec.Decode(v)
	})
}

// DecodeOpen is Decode for what may have grown since its reader was built: members that v does not have are left out. They
// keep to the same rules of form.
func DecodeOpen(raw []byte, depth int, v any) error {
	return decode(raw, depth, v, json.Unmarshal) // a Decoder would copy the text
}

func decode(raw []byte, depth int, v any, unmarshal func([]byte, any) error) error {
	if err := check(raw, depth, true); err != nil {
		return err
	}
	if err := unmarshal(raw, v); err != nil {
		return fmt.Errorf("%w: %w", ErrForm, Explain(raw, err))
	}
	return nil
}

// plain reports whether a key is spelled as members of structs are.
func plain(key string) bool {
	for _, c := range []byte(key) {
		if (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '_' {
			return false
		}
	}
	return key != ""
}

// check holds a text to the rules of form; with members, its keys are those of structs.
func check(raw []byte, depth int, members bool) error {
	if inOrder(raw, depth, members) {
		return nil
	}
	dec := json.NewDecoder(bytes.NewReader(raw))
	if err := value(dec, depth, members); err != nil {
		if said := Explain(raw, err); said != err {
			return fmt.Errorf("%w: %w", ErrForm, said)
		}
		return fmt.Errorf("%w: line %d: %w", ErrForm, lineOf(raw, dec.InputOffset()), err)
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: data after the value", ErrForm)
	}
	return nil
}

// value reads one value, in which containers may be nested depth deep.
func value(dec *json.Decoder, depth int, members bool) error {
	token, err := dec.Token()
	if err != nil {
		return err
	}
	open, container := token.(json.Delim)
	if !container {
		return nil
	}
	if depth == 0 {
		return errors.New("it is nested too deeply")
	}
	keys := map[string]bool{}
	for dec.More() {
		if open == '{' {
			if err := member(dec, keys, members); err != nil {
				return err
			}
		}
		if err := value(dec, depth-1, members); err != nil {
			return err
		}
	}
	_, err = dec.Token()
	return err
}

// member reads a key of an object, whose keys so far are given.
func member(dec *json.Decoder, keys map[string]bool, members bool) error {
	token, err := dec.Token()
	if err != nil {
		return err
	}
	key, _ := token.(string)
	switch {
	case keys[key]:
		return fmt.Errorf("key %.40q appears twice", key)
	case members && !plain(key):
		return fmt.Errorf("unknown field %.40q", key)
	}
	keys[key] = true
	return nil
}
