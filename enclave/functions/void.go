package functions

import (
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Some requests are sent again when they are refused for their session. Then the first copy must never run, or it would happen twice.

// void ends the sessions of a process up to one. The process may be alive, and only this one not reach it.
func (c *common) void(ctx context.Context, id memberID, number uint32) error {
	at := []byte(prefixMember + string(id[:]))
	return c.store.Update(ctx, func(tx *persist.Tx) error {
		raw, there, err := tx.Get(at)
		if err != nil || !there {
			return err
		}
		is, err := wire.DecodeOpen[memberRecord](raw)
		if err != nil || is.Void >= number {
			return err
		}
		is.Void = number
		if raw, err = wire.Codec.Marshal(is); err != nil {
			return err
		}
		return tx.Put(at, raw)
	})
}

// stands refuses a session of this process that another one has ended.
func (c *common) stands(ctx context.Context, number uint32) *CallError {
	var is memberRecord
	err := c.store.View(ctx, func(tx *persist.Tx) error {
		raw, there, err := tx.Get([]byte(prefixMember + string(c.me[:])))
		if err == nil && !there {
			err = errForgotten
		}
		if err == nil {
			is, err = wire.DecodeOpen[memberRecord](raw)
		}
		return err
	})
	if err != nil {
		return wire.Refuse(CodeBusy, "this function host does not reach the others; try again")
	}
	if number > is.Void {
		return nil
	}
	c.host.window.renew(is.Void)
	return wire.StaleSession()
}

// errForgotten: the others have taken this process for gone. It joins them again with its next pulse.
var errForgotten = errors.New("functions: the other hosts have forgotten this one")
