package cluster

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/kds/api"
)

// errInvalidApproval means that a file contains a signature that is not a valid operator's signature of the message.
var errInvalidApproval = errors.New("not an approval of this statement")

// Signatures collects the operators' signatures of one message. Each operator adds theirs to the file that the previous
// one has written.
type Signatures struct {
	Operators *api.Operators
	Message   []byte

	list []api.Approval
}

// Add verifies and adds signatures. An invalid signature is an error, because the operators would otherwise learn only
// when they use the file that it does not count. A second signature by the same operator has no effect.
func (s *Signatures) Add(list ...api.Approval) error {
	for _, a := range list {
		switch {
		case !s.Operators.Has(a.Key):
			return fmt.Errorf("%w: %x is not an operator", errInvalidApproval, a.Key)
		case len(s.Operators.Collect(s.Message, []api.Approval{a})) == 0:
			return fmt.Errorf("%w: the signature of %x is for a different statement", errInvalidApproval, a.Key)
		default:
			s.list = append(s.list, a)
		}
	}
	return nil
}

// List returns the signatures in canonical order, which is the only order that nodes accept.
func (s *Signatures) List() []api.Approval { return s.Operators.Collect(s.Message, s.list) }

// Keys returns the public keys of the signers, in hex.
func (s *Signatures) Keys() (keys []string) {
	for _, a := range s.List() {
		keys = append(keys, fmt.Sprintf("%x", a.Key))
	}
	return keys
}
