package functions

import (
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// What one of several hosts has in memory of a project is compared with the store before each call.

// follow takes over what another host has deployed. In the same look at the store it can check what a caller has seen: one look is one
// question to the cluster.
func (p *project) follow(ctx context.Context, seen func(*persist.Tx) error) (looked bool, err error) {
	if p.host.common == nil {
		return false, nil
	}
	p.mu.Lock()
	store, current := p.store, p.current
	p.mu.Unlock()
	if store == nil { // opening reads the newest
		return false, nil
	}
	same := false
	err = store.View(ctx, func(tx *persist.Tx) (err error) {
		if same, err = current.same(tx); err == nil && same && seen != nil {
			err = seen(tx)
		}
		return err
	})
	if p.host.stopped(err) { // opening says what is wrong, if it still is
		return false, p.closeStore(store)
	}
	if err != nil || same {
		return same, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.store != store || p.current != current {
		return false, nil
	}
	return false, p.reload(ctx)
}

// reload loads what is deployed in the open store. After an error nothing is loaded. The caller holds p.mu.
func (p *project) reload(ctx context.Context) error {
	p.current.retire()
	p.current = nil
	is, err := readInstalled(ctx, p.store)
	if err != nil {
		return err
	}
	p.beside = is.beside
	p.current, err = p.load(ctx, is)
	return err
}

// admit is inForce for a call, and refuses callers who have seen newer data than the store has.
func (p *project) admit(ctx context.Context, seen [][]byte) (store *persist.Map, current *deployed, refused *CallError) {
	if len(seen) > wire.MaxMarks {
		return nil, nil, wire.Refuse(CodeBadArguments, "a call shows up to %d states", wire.MaxMarks)
	}
	if err := p.host.away(); err != nil {
		return nil, nil, wire.Refuse(CodeBusy, "%v", err)
	}
	behind := p.host.marks.catchUp(ctx, p.id, seen)
	var older *CallError
	looking, cancel := context.WithTimeout(ctx, lookTime)
	defer cancel()
	looked, err := p.follow(looking, func(tx *persist.Tx) error {
		s, err := storedStateOf(tx)
		if err == nil {
			older, err = p.missing(tx, &s, seen)
		}
		return err
	})
	if err != nil {
		return nil, nil, p.viewRefusal(ctx, err)
	}
	if store, current, refused = p.opened(ctx); refused != nil || current.settings.Data == DataNone {
		return store, current, refused
	}
	if !looked || p.host.cfg.Registers == nil { // without a register, what this process has seen counts as well
		older = p.checkSeen(ctx, store, seen)
	}
	if older != nil {
		p.done(current)
		if behind != nil { // the mark may be under a key that this host has not got yet
			older = wire.Refuse(CodeBusy, "%v", errUnreached)
		}
	}
	return store, current, older
}

// same reports whether the store has this deployment, and its functions the same key. Nil is none.
func (d *deployed) same(tx *persist.Tx) (bool, error) {
	code, err := tx.Has(codePiece(0))
	if err != nil || !code || d == nil {
		return !code && d == nil, err
	}
	adopted, err := tx.Has([]byte(keyAdopted))
	if err != nil || adopted != d.adopted {
		return false, err
	}
	if err = d.inForce(tx); errors.Is(err, errRedeployed) {
		return false, nil
	}
	return err == nil, err
}

// holder names this process in what it has to do; nil if there are no others.
func (h *Host) holder() []byte {
	if h.common == nil {
		return nil
	}
	return h.common.me[:]
}

// Ready says why the Host refuses calls as busy: it does not reach the Table or the registers.
func (h *Host) Ready() error {
	if h.common == nil {
		return nil
	}
	return h.common.ready()
}

// clocksDiffer is how far the clocks of hosts may be apart, without a schedule running twice.
const clocksDiffer = 5 * time.Minute
