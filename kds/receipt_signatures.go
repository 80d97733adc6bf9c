package kds

import (
	"bytes"
	"sync/atomic"

	"github.com/claviger/claviger/kds/api"
)

// receiptSignatures holds recent signatures of register replies. Most reads find their register unchanged, and the signature covers only
// its value. Ed25519 is deterministic, so a reply has the same bytes with and without this cache.
type receiptSignatures [256]atomic.Pointer[signedMessage]

type signedMessage struct{ message, signature []byte }

// cachingSigner signs register replies with the cluster's identity key, which never changes.
type cachingSigner struct {
	api.Signer
	recent *receiptSignatures
}

// Sign implements api.Signer.
func (s cachingSigner) Sign(message []byte) ([]byte, error) {
	slot := &s.recent[message[len(message)-1]] // the message ends with a hash
	if cached := slot.Load(); cached != nil && bytes.Equal(cached.message, message) {
		return bytes.Clone(cached.signature), nil
	}
	signature, err := s.Signer.Sign(message)
	if err != nil {
		return nil, err
	}
	slot.Store(&signedMessage{bytes.Clone(message), bytes.Clone(signature)})
	return signature, nil
}
