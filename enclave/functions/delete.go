package functions

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// keyDeleted is in a store whose project is being deleted, until all else is gone but the deployment.
const keyDeleted = "s/deleted"

// delete deletes the project with its data. A store that has to remember which deployments may follow stays, empty: that
// of a project which is sealed to its code, and one with a freshness register, where kept only says so of the former. Of the last
// deployment of other projects only the sequence number is left. Else the host could deliver it again, and deleted code would be in
// force, with the project's keys.
func (p *project) delete(ctx context.Context) (kept bool, refused *CallError) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.openStore(ctx, false); err != nil {
		return false, p.storeRefusal(err)
	}
	defer p.closeUnloaded()
	tx, err := p.store.Begin(ctx) // a call that is writing ends first
	if err != nil {
		return false, p.storeRefusal(err)
	}
	tx.Rollback()
	d, err := readDeployment(ctx, p.store)
	if err != nil {
		return false, p.storeRefusal(err)
	}
	if settings, _ := ParseSettings(d.Settings); settings.Data == DataNone {
		if err := p.unpin(ctx); err != nil {
			return false, p.storeRefusal(err)
		}
	}
	p.current.retire()
	p.current = nil
	p.dropLog()
	if settings, _ := ParseSettings(d.Settings); p.host.cfg.Registers != nil || p.host.common != nil || settings.Data == DataSealed {
		sealed := false
		err := p.store.Update(ctx, func(tx *persist.Tx) (err error) {
			sealed, err = p.beginDeletion(ctx, tx)
			return err
		})
		if err == nil {
			err = finishDeletion(ctx, p.store)
		}
		if err != nil {
			return false, p.storeRefusal(err)
		}
		if err := errors.Join(p.images.remove(), p.host.common.forgetImages(ctx, p.id)); err != nil {
			p.host.cfg.Logger.Warn("removing an evaluated program", "project", p.id.String(), "error", err)
		}
		p.describe(ctx, time.Time{})
		return sealed, nil
	}
	past, err := ending(ctx, p.store)
	if err != nil {
		return false, p.storeRefusal(err)
	}
	p.closeUnloaded()
	if err := p.removeFiles(past); err != nil {
		return false, p.storeRefusal(err)
	}
	return false, nil
}

// beginDeletion ends the deployment that the transaction finds: another host may have just put it into force.
func (p *project) beginDeletion(ctx context.Context, tx *persist.Tx) (sealed bool, err error) {
	d, err := deploymentIn(tx)
	if err != nil {
		return false, err
	}
	settings, _ := ParseSettings(d.Settings)
	if settings.Data == DataNone {
		if err := p.withdraw(ctx, tx, &d); err != nil {
			return false, err
		}
	}
	if sealed = settings.Data == DataSealed; !sealed {
		last, err := wire.Codec.Marshal(&Deployment{Sequence: d.Sequence})
		if err = errors.Join(err, tx.Put([]byte(keyDeployment), last)); err != nil {
			return false, err
		}
	}
	return sealed, errors.Join(deletePieces(tx, keyCode), tx.Put([]byte(keyDeleted), nil))
}

// removeFiles removes what the machine has of the project but for its past, which the card says before anything is gone. The
// store goes first: without it the rest is nothing.
func (p *project) removeFiles(past lives) error {
	h := p.host
	last := h.cards.read(p.id)
	if last == nil {
		last = &card{}
	}
	last.Past = packStates(past)
	err := h.cards.write(p.id, last)
	if err == nil {
		err = persist.Remove(h.cfg.Files, storeName(p.id))
	}
	if err == nil {
		err = errors.Join(remove(h.cfg.Files, imageName(p.id)), remove(h.cfg.Files, branchName(p.id)), h.cards.write(p.id, &card{Past: last.Past}))
	}
	files, aerr := h.disk.admit(p.id)
	if aerr == nil {
		files.abandon()
	}
	return errors.Join(err, aerr)
}

// errDeleting: another host deletes the project.
var errDeleting = errors.New("functions: the project is being deleted")

// deleting reports whether a deletion was begun and has not ended.
func deleting(tx *persist.Tx) (bool, error) { return tx.Has([]byte(keyDeleted)) }

// finishDeletion empties a store but for its deployment, if that was begun. Several hosts may do so, and when the first one has ended,
// there may be new data.
func finishDeletion(ctx context.Context, store *persist.Map) error {
	begun := false
	err := store.View(ctx, func(tx *persist.Tx) (err error) {
		begun, err = deleting(tx)
		return err
	})
	if err != nil || !begun {
		return err
	}
	for more := true; more; {
		n := 0
		err := store.Update(ctx, func(tx *persist.Tx) error {
			n = 0
			if begun, err := deleting(tx); err != nil || !begun {
				return err
			}
			for key := range tx.Keys(nil) {
				if bytes.HasPrefix(key, []byte(prefixSystem)) && string(key) != keyAdopted {
					continue
				}
				if n++; n > sweepBatch {
					return nil
				}
				if err := tx.Delete(key); err != nil {
					return err
				}
			}
			return tx.Delete([]byte(keyDeleted)) // in a later transaction it could be the mark of another deletion
		})
		if err != nil {
			return err
		}
		more = n > sweepBatch
	}
	return nil
}

// readDeployment returns the stored deployment, the zero one if nothing was ever deployed. One without an owner is of a project that was
// deleted.
func readDeployment(ctx context.Context, store *persist.Map) (d Deployment, err error) {
	err = store.View(ctx, func(tx *persist.Tx) (err error) {
		d, err = deploymentIn(tx)
		return err
	})
	return d, err
}

func deploymentIn(tx *persist.Tx) (d Deployment, err error) {
	raw, ok, err := tx.Get([]byte(keyDeployment))
	if err != nil || !ok {
		return d, err
	}
	return wire.Decode[Deployment](raw)
}
