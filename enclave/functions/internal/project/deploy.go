package project

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/lastdeploy"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Clients of these revisions have owners who tried their code with an engine that is not engine.Bundle.Lenient, or not ByCodePoint.
const (
	StrictSince = 7
	OrderSince  = 8
)

var (
	// errLoad says that the deployed code does not load any more, perhaps because limits were lowered. The owner can deploy again.
	errLoad     = errors.New("functions: loading the stored deployment")
	errDeleting = errors.New("functions: the project is being deleted")
)

// deployment is a verified deployment on its way into the store.
type deployment struct {
	*wire.DeployMessage
	project  *Project
	settings wire.Settings
	anew     bool            // the owner has ordered to begin the project here, although another site has it
	arrives  *wire.MoveOrder // set if the project then waits for the data of that site

	stored []byte            // the deployment, encoded
	last   uint64            // the sequence number that it has to exceed
	found  records.Installed // what the code gets from the store: keys and secrets

	interpreter []byte // the archive, for code in Python
}

// Deploy puts a verified deployment into force. The first one makes the project's store. Anew is the verified order that has come with it, or nil.
func (p *Project) Deploy(ctx context.Context, m *wire.DeployMessage, anew *wire.OrderMessage) *wire.ReplyMessage {
	d := &deployment{DeployMessage: m, project: p, anew: anew != nil}
	if d.anew {
		d.arrives = anew.Move
	}
	d.settings, _ = wire.ParseSettings(m.Deployment.Settings) // verified

	// 1. Code that does not load changes nothing.
	var refused *wire.CallError
	if d.interpreter, refused = p.interpreterFor(ctx, m.Code); refused != nil {
		return wire.ReplyOf(refused)
	}
	start := time.Now()
	bundle := engine.Bundle{Code: m.Code, Limits: engineLimits(d.settings.Limits, p.pool.Largest), Lenient: m.Revision() < StrictSince, ByCodePoint: m.Revision() < OrderSince}
	bundle.WithoutEnv, bundle.Owner = m.Revision() < wire.SinceSecrets, string(m.Deployment.Owner)
	bundle.Interpreter = func() ([]byte, error) { return d.interpreter, nil }
	var inForce int64
	if _, current := p.loaded(); current != nil {
		inForce = current.program.Size()
	}
	program, free, err := p.pool.evaluate(ctx, bundle, inForce)
	if err != nil {
		return wire.ReplyOf(p.refusal(fmt.Errorf("%w: %w", errLoad, err)))
	}
	took := time.Since(start)

	// 2. One transaction stores deployment and code.
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := d.install(ctx); err != nil {
		free()
		p.closeUnloaded()
		if errors.Is(err, lastdeploy.ErrBehind) {
			err = wire.Refuse(wire.CodeStaleSequence, "another function host has the deployment with sequence %d; sign this one with a higher one", d.last)
		}
		reply := wire.ReplyOf(p.ownerRefusal(err))
		if _, decided := err.(*wire.CallError); decided {
			reply.Sequence = d.last
		}
		return reply
	}
	d.found.Deployment = d.stored
	p.setCurrent(newDeployed(p.store, m.Deployment, &d.found, program, free))
	p.store.images.keep(program, bundle, took)
	if p.store.moving = d.arrives != nil; p.store.moving {
		p.setCurrent(nil)
	}

	// 3. Other sites learn of it, if the project has ever been without data.
	if err := d.announce(ctx); err != nil {
		p.warn("announcing a deployment failed", err)
		return wire.ReplyOf(wire.Refuse(wire.CodeStorage, "the deployment is active on this host, but the cluster did not record it, so other function hosts may keep running the previous one: deploy again"))
	}

	// 4. The first call would do the rest, if it fails here. A project with schedules may never get a call.
	if !p.describe(ctx, p.pool.clock()) && !p.store.moving && len(d.settings.Schedules) > 0 {
		return wire.ReplyOf(wire.Refuse(wire.CodeStorage, "the deployment is active, but the host could not save its schedules, so a restart may stop them: deploy again"))
	}
	if p.store.moving {
		return &wire.ReplyMessage{Sequence: m.Deployment.Sequence}
	}
	p.warn("taking over a project's data failed", p.current.takeOverData(ctx))
	p.pool.log.Info("deployed", "project", p.id.String(), "code_hash", m.Deployment.CodeHash.String(), "sequence", m.Deployment.Sequence)
	return &wire.ReplyMessage{Sequence: m.Deployment.Sequence, Origins: p.current.origins}
}

// install needs Project.mu.
func (d *deployment) install(ctx context.Context) (err error) {
	p := d.project
	found, err := p.newest().Check(ctx, &d.Deployment, nil, false)
	if err != nil {
		d.last = found.Sequence
		return err
	}
	// A project that no site has begins without a branch, also by order. Otherwise other sites would not notice it.
	err = p.open(ctx, catalog.Create)
	// Without an order, a branch needs a register that knows the newest deployment. An unused one cannot show that this one was replaced.
	if errors.Is(err, catalog.ErrElsewhere) && (d.anew || (d.settings.Data == wire.DataNone && !found.Unused)) {
		err = p.open(ctx, catalog.Branch)
	}
	if err != nil {
		return err
	}
	store := p.store
	if d.stored, err = wire.Codec.Marshal(&d.Deployment); err != nil {
		return err
	}
	if err := records.FinishDeletion(ctx, store.Map); err != nil { // that another host has begun
		return err
	}
	reserved := int64(len(d.stored)+len(d.Code)+len(d.interpreter)) + 6*entryBytes
	if err := p.pool.Reserve(ctx, reserved); err != nil {
		return err
	}
	defer store.settle(reserved)
	past, beside := cmp.Or(p.site.Read(p.id), &catalog.Entry{}).Past, false
	_, err = store.update(ctx, func(tx *persist.Tx) (err error) {
		if len(past) > 0 {
			err = errors.Join(history.Resume(tx, past), history.KeepMarkKeys(tx, p.pool.Local.OldMarkKeys()))
		}
		if err == nil {
			beside, err = d.write(tx, store.named != p.id)
		}
		if err == nil && d.arrives != nil {
			err = d.awaitPages(tx)
		}
		return err
	})
	if err == nil {
		store.beside = beside
	} else if store.stopped(err) { // the next use opens the store again, and finds out what is in force
		err = errors.Join(err, p.detach().close())
	}
	return err
}

// write stores the deployment if it may follow the last one. It returns the value of records.KeyBeside.
func (d *deployment) write(tx *persist.Tx, inBranch bool) (beside bool, err error) {
	if begun, err := records.Deleting(tx); err != nil || begun {
		return false, cmp.Or(err, errDeleting)
	}
	before, err := records.Deployment(tx)
	if err != nil {
		return false, err
	}
	if d.last = before.Sequence; d.last > 0 {
		if refused := wire.CheckSuccessor(&d.Deployment, &before); refused != nil {
			return false, refused
		}
	}
	if before.CodeHash == d.Deployment.CodeHash { // the move of a full project ends with such a deployment
		tx.Exceed(records.Reserve)
	}
	if d.found.Secrets, err = records.ReadSecrets(tx); err != nil {
		return false, err
	}
	if d.settings.Data == wire.DataNone && len(d.found.Secrets.List) > 0 {
		return false, refuseSecretsWithoutData()
	}
	if d.found.KeyShift, err = records.KeyShift(tx); err == nil && len(before.Owner) > 0 {
		err = d.noteReplaced(tx, &before)
	}
	d.found.Adopted, _ = tx.Has([]byte(records.KeyAdopted)) // an error ends the transaction
	beside, _ = tx.Has([]byte(records.KeyBeside))
	switch noData := d.settings.Data == wire.DataNone; {
	case beside && !noData && !d.anew:
		return false, catalog.ErrElsewhere
	case beside && !noData:
		beside, err = false, errors.Join(err, tx.Delete([]byte(records.KeyBeside)))
	case !beside && noData && inBranch && d.last == 0 && !d.anew:
		beside, err = true, errors.Join(err, tx.Put([]byte(records.KeyBeside), nil))
	}
	if d.Revision() >= StrictSince {
		err = errors.Join(err, tx.Put([]byte(records.KeyStrict), records.SequenceMark(&d.Deployment)))
	}
	if d.Revision() >= OrderSince {
		err = errors.Join(err, tx.Put([]byte(records.KeyOrder), records.SequenceMark(&d.Deployment)))
	}
	if d.Revision() >= wire.SinceSecrets {
		err = errors.Join(err, tx.Put([]byte(records.KeyEnv), records.SequenceMark(&d.Deployment)))
	}
	return beside, errors.Join(err, tx.Put([]byte(records.KeyDeployment), d.stored), records.PutCode(tx, d.Code), records.PutInterpreter(tx, d.interpreter))
}

// noteReplaced lets the next rotation copy the keys that the deployment before may have used.
func (d *deployment) noteReplaced(tx *persist.Tx, before *wire.Deployment) (err error) {
	if before.CodeHash != d.Deployment.CodeHash {
		err = records.NoteCode(tx, before.CodeHash)
	}
	if settings, _ := wire.ParseSettings(before.Settings); settings.Data != wire.DataNone && d.settings.Data == wire.DataNone {
		err = errors.Join(err, tx.Put([]byte(records.KeyHadData), nil))
	}
	return err
}

func (d *deployment) announce(ctx context.Context) error {
	found, err := d.project.newest().Check(ctx, &d.Deployment, nil, true)
	if err != nil || len(found.Receipt) == 0 {
		return err
	}
	return d.project.store.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte(records.KeyReceipt), found.Receipt) })
}
