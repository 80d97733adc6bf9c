// Package strictjson accepts only JSON that all parsers interpret in the same way. A proxy and a server, or a signer and a
// verifier, must never read different values from the same input. The package therefore refuses duplicate keys, trailing data
// and nesting beyond a limit.
//
// [Decode] and [DecodeOpen] fill Go structs. encoding/json matches field names without regard to case, so it treats "Name"
// and "name" as one key where other parsers see two. These functions therefore accept only keys that consist of a-z, 0-9 and
// '_'. The JSON names of the struct's fields must follow the same rule.
package strictjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// ErrForm reports that the input is not JSON of the form that this package accepts.
var ErrForm = errors.New("not strict JSON")

// Check returns an error unless raw is a single JSON value without duplicate keys, nested at most depth levels deep.
func Check(raw []byte, depth int) error {
	const anyKeys = false // keys need not be valid field names
	return checkForm(raw, depth, anyKeys)
}

// Decode decodes a single value into v. It refuses fields that v does not have.
func Decode(raw []byte, depth int, v any) error {
	return decode(raw, depth, v, func(raw []byte, v any) error {
		dec := json.NewDecoder(bytes.NewReader(raw))
		dec.DisallowUnknownFields()
		return dec.Decode(v)
	})
}

// DecodeOpen is like Decode, but ignores fields that v does not have. Use it for messages that may come from a newer version.
// The ignored fields must still follow the rules of this package.
func DecodeOpen(raw []byte, depth int, v any) error {
	return decode(raw, depth, v, json.Unmarshal) // not a Decoder, which would copy the text
}

func decode(raw []byte, depth int, v any, unmarshal func([]byte, any) error) error {
	const onlyFieldNames = true
	if err := checkForm(raw, depth, onlyFieldNames); err != nil {
		return err
	}
	if err := unmarshal(raw, v); err != nil {
		return fmt.Errorf("%w: %w", ErrForm, Explain(raw, err))
	}
	return nil
}

// isFieldName reports whether key is not empty and consists only of a-z, 0-9 and '_'.
func isFieldName(key string) bool {
	for _, c := range []byte(key) {
		isLower := 'a' <= c && c <= 'z'
		isDigit := '0' <= c && c <= '9'
		if !isLower && !isDigit && c != '_' {
			return false
		}
	}
	return key != ""
}

// checkForm implements Check. If structKeys is set, every key must also satisfy isFieldName.
func checkForm(raw []byte, depth int, structKeys bool) error {
	if passesFastCheck(raw, depth, structKeys) {
		return nil
	}
	dec := json.NewDecoder(bytes.NewReader(raw))
	if err := checkValue(dec, depth, structKeys); err != nil {
		if explained := Explain(raw, err); explained != err { // Explain has recognised the error
			return fmt.Errorf("%w: %w", ErrForm, explained)
		}
		return fmt.Errorf("%w: line %d: %w", ErrForm, lineOf(raw, dec.InputOffset()), err)
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: data after the value", ErrForm)
	}
	return nil
}

// foreignField is the one field whose value may have keys of any form. It holds the claims of evidence, in which Azure's paravisor
// chooses keys such as "vmUniqueId". Decode it only into a json.RawMessage.
const foreignField = "claims"

// checkValue reads and checks one value, which may be nested at most depth levels deep.
func checkValue(dec *json.Decoder, depth int, structKeys bool) error {
	token, err := dec.Token()
	if err != nil {
		return err
	}
	open, isContainer := token.(json.Delim)
	if !isContainer {
		return nil
	}
	if depth == 0 {
		return errors.New("it is nested too deeply")
	}
	keys := map[string]bool{}
	for dec.More() {
		var key string
		if open == '{' {
			var err error
			if key, err = checkKey(dec, keys, structKeys); err != nil {
				return err
			}
		}
		if err := checkValue(dec, depth-1, structKeys && key != foreignField); err != nil {
			return err
		}
	}
	_, err = dec.Token() // the closing bracket or brace
	return err
}

// checkKey reads and checks an object key, and adds it to keys, the set of the object's earlier keys.
func checkKey(dec *json.Decoder, keys map[string]bool, structKeys bool) (string, error) {
	token, err := dec.Token()
	if err != nil {
		return "", err
	}
	key, _ := token.(string)
	switch {
	case keys[key]:
		return "", fmt.Errorf("key %.40q appears twice", key)
	case structKeys && !isFieldName(key):
		return "", fmt.Errorf("unknown field %.40q", key)
	}
	keys[key] = true
	return key, nil
}
