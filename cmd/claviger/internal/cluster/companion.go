package cluster

import (
	"bytes"
	"crypto/ed25519"
	"errors"

	"github.com/claviger/claviger/kds/api"
)

var errOtherCompanion = errors.New("the additional terms signed with the statement differ")

// companion collects signatures of a second message that operators sign together with a statement. Without a message it collects none,
// and refuses files that have one.
type companion struct{ signatures }

func newCompanion(operators *api.Operators, message []byte) *companion {
	return &companion{signatures{Operators: operators, Message: message}}
}

// take adds the signatures from another operator's file, which must be of the same message.
func (c *companion) take(message []byte, approvals []api.Approval) error {
	if !bytes.Equal(message, c.Message) {
		return errOtherCompanion
	}
	if c.Message == nil {
		return nil
	}
	return c.Add(approvals...)
}

func (c *companion) sign(key ed25519.PrivateKey) error {
	if c.Message == nil {
		return nil
	}
	return c.Add(api.Approve(c.Message, key)...)
}
