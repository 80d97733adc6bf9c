package ear

import (
	"encoding/json"
	"fmt"
)

// object is a JSON object whose members are looked up by their exact names. Decoding into a struct would ignore the case
// of names. Unknown members are ignored, as EAR requires of receivers.
type object map[string]json.RawMessage

func parseObject(raw []byte) (object, error) {
	var o object
	if err := json.Unmarshal(raw, &o); err != nil || o == nil {
		return nil, fmt.Errorf("%w: not an object", ErrMalformed)
	}
	return o, nil
}

// has reports whether the object has the member, even if its value is null.
func (o object) has(name string) bool {
	_, ok := o[name]
	return ok
}

// readRequired decodes a member that must be present and not null.
func (o object) readRequired(name string, into any) error {
	raw, ok := o[name]
	if !ok || string(raw) == "null" {
		return fmt.Errorf("%w: %s is missing", ErrMalformed, name)
	}
	if err := json.Unmarshal(raw, into); err != nil {
		return fmt.Errorf("%w: %s", ErrMalformed, name)
	}
	return nil
}

// readOptional decodes a member if it is present. A member that is present must not be null.
func (o object) readOptional(name string, into any) error {
	if !o.has(name) {
		return nil
	}
	return o.readRequired(name, into)
}

// readObject returns a required member that is an object.
func (o object) readObject(name string) (object, error) {
	var c object
	if err := o.readRequired(name, &c); err != nil {
		return nil, err
	}
	return c, nil
}
