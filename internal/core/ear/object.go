package ear

import (
	"encoding/json"
	"fmt"
)

// Object is a JSON object whose members are looked up in their exact spelling, which encoding/json does not insist on
// for structs. Unknown members are ignored, as EAR demands of receivers.
type Object map[string]json.RawMessage

func ParseObject(raw []byte) (Object, error) {
	var o Object
	if err := json.Unmarshal(raw, &o); err != nil || o == nil {
		return nil, fmt.Errorf("%w: not an object", ErrMalformed)
	}
	return o, nil
}

// Need reads a member that must be there.
func (o Object) Need(name string, into any) error {
	raw, ok := o[name]
	if !ok || string(raw) == "null" {
		return fmt.Errorf("%w: %s is missing", ErrMalformed, name)
	}
	if err := json.Unmarshal(raw, into); err != nil {
		return fmt.Errorf("%w: %s", ErrMalformed, name)
	}
	return nil
}

// May reads a member if it is there. A null is not a value.
func (o Object) May(name string, into any) error {
	if _, ok := o[name]; !ok {
		return nil
	}
	return o.Need(name, into)
}

// Child returns a member that is an object.
func (o Object) Child(name string) (Object, error) {
	var c Object
	if err := o.Need(name, &c); err != nil {
		return nil, err
	}
	return c, nil
}
