package functions

import (
	"bytes"
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
)

// projectKeySize is the size of the key that a project's functions share, in bytes.
const projectKeySize = 32

// errOwnKey: functions have encrypted something with the key that is there.
var errOwnKey = errors.New("functions: the project has data, and with it a key of its own")

// adopt gives a project the key that its functions had on another runtime, before there is any data. The same again changes
// nothing.
func (p *project) adopt(ctx context.Context, key []byte) *CallError {
	if len(key) != projectKeySize {
		return wire.Refuse(CodeBadOrder, "a project's key has %d bytes", projectKeySize)
	}
	current, refused := p.keepAdopted(ctx, key)
	if refused != nil || current == nil {
		return refused
	}
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	current.shared = secret.Key{} // the next call reads it
	return nil
}

// keepAdopted stores the key, and returns what is deployed.
func (p *project) keepAdopted(ctx context.Context, key []byte) (*deployed, *CallError) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.openStore(ctx, false); err != nil {
		return nil, p.storeRefusal(err)
	}
	defer p.closeUnloaded()
	_, err := p.update(ctx, p.store, func(tx *persist.Tx) error {
		have, _, err := tx.Get([]byte(keyAdopted))
		if err != nil || bytes.Equal(have, key) {
			return err
		}
		if len(have) > 0 {
			return errOwnKey
		}
		for _, prefix := range []string{prefixUser, prefixCode} {
			for range tx.Keys([]byte(prefix)) {
				return errOwnKey
			}
		}
		return tx.Put([]byte(keyAdopted), key)
	})
	if errors.Is(err, errOwnKey) {
		return nil, wire.Refuse(CodeBadOrder, "%v", err)
	}
	if err != nil {
		return nil, p.storeRefusal(err)
	}
	if p.current != nil {
		p.current.adopted = true
	}
	return p.current, nil
}
