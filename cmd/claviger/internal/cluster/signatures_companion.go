package cluster

import (
	"bytes"
	"crypto/ed25519"
	"errors"

	"github.com/claviger/claviger/kds/api"
)

var errOtherCompanion = errors.New("the additional terms signed with the statement differ")

// companionSignatures collects the signatures of an optional second message that operators sign together with a
// statement. If the message is nil, it collects nothing, and refuses the file of an operator who has signed such a message.
type companionSignatures struct{ signatures }

func newCompanionSignatures(operators *api.Operators, message []byte) *companionSignatures {
	return &companionSignatures{signatures{Operators: operators, Message: message}}
}

// addFromFile adds the approvals from another operator's file. The message in that file must be the same as ours.
func (c *companionSignatures) addFromFile(message []byte, approvals []api.Approval) error {
	if !bytes.Equal(message, c.Message) {
		return errOtherCompanion
	}
	if c.Message == nil {
		return nil
	}
	return c.Add(approvals...)
}

// sign adds the approval of key, unless there is no message.
func (c *companionSignatures) sign(key ed25519.PrivateKey) error {
	if c.Message == nil {
		return nil
	}
	return c.Add(api.Approve(c.Message, key)...)
}
