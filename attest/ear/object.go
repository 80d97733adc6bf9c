package ear

import (
	"encoding/json"
	"fmt"
)

// object is a JSON object whose members are looked up in their exact spelling, which encoding/json does not insist on
// for structs. Unknown members are ignored, as EAR demands of receivers.
type object map[string]json.RawMessage

func parseObject(raw []byte) (object, error) {
	var o object
	if err := json.Unmarshal(raw, &o); err != nil || o == nil {
		return nil, fmt.Errorf("%w: not an object", ErrMalformed)
	}
	return o, nil
}

// need reads a member that must be there.
func (o object) need(name string, into any) error {
	raw, ok := o[name]
	if !ok || string(raw) == "null" {
		return fmt.Errorf("%w: %s is missing", ErrMalformed, name)
	}
	if err := json.Unmarshal(raw, into); err != nil {
		return fmt.Errorf("%w: %s", ErrMalformed, name)
	}
	return nil
}

// may reads a member if it is there. A null is not a value.
func (o object) may(name string, into any) error {
	if _, ok := o[name]; !ok {
		return nil
	}
	return o.need(name, into)
}

// child returns a member that is an object.
func (o object) child(name string) (object, error) {
	var c object
	if err := o.need(name, &c); err != nil {
		return nil, err
	}
	return c, nil
}
