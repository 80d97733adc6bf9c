package cluster

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/kds/api"
)

// errSignature says that a file holds a signature which does not count for the message.
var errSignature = errors.New("not an approval of this statement")

// signatures are what operators have signed of one message so far. Each operator adds theirs to the file of the one before.
type signatures struct {
	Operators *api.Operators
	Message   []byte

	list []api.Approval
}

// Add takes signatures over. One that does not count is an error, because it would be missed when the file is used. A second one of the same
// operator changes nothing.
func (s *signatures) Add(list ...api.Approval) error {
	for _, a := range list {
		switch {
		case !s.Operators.Has(a.Key):
			return fmt.Errorf("%w: %x is not an operator", errSignature, a.Key)
		case len(s.Operators.Collect(s.Message, []api.Approval{a})) == 0:
			return fmt.Errorf("%w: the signature of %x is for a different statement", errSignature, a.Key)
		default:
			s.list = append(s.list, a)
		}
	}
	return nil
}

// List returns the signatures in the one order that nodes accept.
func (s *signatures) List() []api.Approval { return s.Operators.Collect(s.Message, s.list) }

// Keys returns the public keys of those who have signed, in hex.
func (s *signatures) Keys() (keys []string) {
	for _, a := range s.List() {
		keys = append(keys, fmt.Sprintf("%x", a.Key))
	}
	return keys
}
