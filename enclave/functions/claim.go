package functions

import (
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// A call that other hosts overtake again and again puts a claim into the project's store. Others who have something to commit wait until it has
// ended, and no longer than a call may take. So a claim of a host that is gone ends by itself. It is a matter of fairness: a host that ignores
// claims harms nobody's data.

const (
	keyClaim  = "s/claim"
	claimLook = 50 * time.Millisecond  // between two looks whether a claim has ended
	claimRest = 250 * time.Millisecond // between two claims, in which others commit
	claimMore = 10 * time.Second       // for what a call waits for beside its own time
)

// claim is the newest one of a project.
type claim struct {
	Host []byte     `cbor:"1,keyasint"`
	ID   Invocation `cbor:"2,keyasint"`
	Over bool       `cbor:"3,keyasint,omitempty"`
}

func claimIn(tx *persist.Tx) (c claim, err error) {
	raw, there, err := tx.Get([]byte(keyClaim))
	if err != nil || !there {
		return claim{Over: true}, err
	}
	return wire.DecodeOpen[claim](raw)
}

func (c *claim) put(tx *persist.Tx) error {
	raw, err := wire.Codec.Marshal(c)
	return errors.Join(err, tx.Put([]byte(keyClaim), raw))
}

// end lets others go on, if the claim is still there. Nil is no claim.
func (c *claim) end(tx *persist.Tx) error {
	if c == nil {
		return nil
	}
	now, err := claimIn(tx)
	if err != nil || now.ID != c.ID || now.Over {
		return err
	}
	over := *c
	over.Over = true
	return over.put(tx)
}

// claims makes others wait for the next run of a call, in its turn. The call goes on without if that fails.
func (p *project) claims(ctx context.Context, store *persist.Map, d *deployed) *claim {
	mine := &claim{Host: p.host.holder(), ID: wire.NewInvocation()}
	for rested := (Invocation{}); ; {
		var now claim
		err := store.Update(ctx, func(tx *persist.Tx) (err error) {
			if now, err = claimIn(tx); err != nil || now.ID != rested {
				return err
			}
			return mine.put(tx)
		})
		if err != nil {
			return nil
		}
		if now.ID == rested {
			return mine
		}
		if rested = now.ID; !now.Over {
			p.await(ctx, store, d, &now)
		}
		if wait(ctx, claimRest) != nil {
			return nil
		}
	}
}

// unclaim ends a claim whose call has changed nothing.
func (p *project) unclaim(ctx context.Context, store *persist.Map, c *claim) {
	if c == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commonTime)
	defer cancel()
	_ = store.Update(ctx, c.end) // or it ends by itself
}

// await waits until a claim has ended, or lasts for longer than it may. The time is counted in looks: a host that has stood still waits on.
func (p *project) await(ctx context.Context, store *persist.Map, d *deployed, c *claim) {
	most := wire.WithDefaults(d.settings.Limits).Time + claimMore
	for range most / claimLook {
		if !p.host.common.alive(c.Host) || wait(ctx, claimLook) != nil {
			return
		}
		var now claim
		err := store.View(ctx, func(tx *persist.Tx) (err error) {
			now, err = claimIn(tx)
			return err
		})
		if err != nil || now.Over || now.ID != c.ID {
			return
		}
	}
	p.left.Store(&c.ID)
}

// honour waits for the claim of another call, if there is one, and reports whether the transaction has to begin anew. A call waits for one claim
// only, and one that has asked another server for none: it cannot run again if the other one changes what it has read. The caller holds i.mu.
func (i *invocation) honour(ctx context.Context) bool {
	if i.project.host.common == nil || i.honoured || i.claim != nil || i.reached.Load() {
		return false
	}
	c, err := claimIn(i.tx)
	if left := i.project.left.Load(); err != nil || c.Over || left != nil && *left == c.ID {
		return false
	}
	i.honoured = true
	i.tx.Yield()
	i.project.await(ctx, i.store, i.current, &c)
	return true
}

// wait returns after d, or with the error of ctx.
func wait(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
