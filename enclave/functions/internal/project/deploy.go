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

var (
	// errLoad wraps a failure to load code. Stored code can stop loading, for example because limits were lowered. In that
	// case the owner can still deploy again.
	errLoad     = errors.New("functions: loading the stored deployment")
	errDeleting = errors.New("functions: the project is being deleted")
)

// pendingDeployment is a verified deployment that is being written to the store.
type pendingDeployment struct {
	*wire.DeployMessage
	project      *Project
	settings     wire.Settings
	startAfresh  bool            // the owner has asked to start the project afresh here, although another site has it
	incomingMove *wire.MoveOrder // set if, after starting afresh, the project is to wait for its data to migrate from that other site

	stored       []byte            // the deployment, encoded
	lastSequence uint64            // the sequence number that the deployment must exceed
	installed    records.Installed // what the code needs from the store: its keys and secrets

	interpreter []byte // the archive of the interpreter, if the code is Python
}

// Deploy activates a verified deployment. The first deployment creates the project's store. The argument afreshOrder is the
// owner's verified command to start the project afresh at this site, or nil if none came with the deployment.
func (p *Project) Deploy(ctx context.Context, m *wire.DeployMessage, afreshOrder *wire.OrderMessage) *wire.ReplyMessage {
	d := &pendingDeployment{DeployMessage: m, project: p, startAfresh: afreshOrder != nil}
	if d.startAfresh {
		d.incomingMove = afreshOrder.Move
	}
	d.settings, _ = wire.ParseSettings(m.Deployment.Settings) // already verified

	// 1. Load the code first, so that code which does not load changes nothing.
	var refused *wire.CallError
	d.interpreter, refused = p.interpreterFor(ctx, m.Code)
	if refused != nil {
		return wire.ReplyOf(refused)
	}
	start := time.Now()
	bundle := d.engineBundle()
	var replacedBytes int64
	if _, current := p.loadedState(); current != nil {
		replacedBytes = current.program.Size()
	}
	program, free, err := p.pool.evaluateBundle(ctx, bundle, replacedBytes)
	if err != nil {
		return wire.ReplyOf(p.refusalFor(fmt.Errorf("%w: %w", errLoad, err)))
	}
	took := time.Since(start)
	if err := ctx.Err(); err != nil { // a slow compilation outlasts its request, so that the next attempt finds the module compiled
		free()
		return wire.ReplyOf(p.engineRefusal(err))
	}

	// 2. Store the deployment and its code in one transaction.
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := d.installInStore(ctx); err != nil {
		free()
		p.closeUnloaded()
		return d.failureReply(err)
	}
	d.installed.Deployment = d.stored
	d.installed.Code = d.Code
	p.setCurrent(newDeployed(p.store, m.Deployment, &d.installed, program, free))
	p.store.images.saveImage(program, bundle, took)
	p.store.moving = d.incomingMove != nil
	if p.store.moving { // the project serves no calls until its data has arrived
		p.setCurrent(nil)
	}

	// 3. Announce the deployment to other sites, if the project has ever been deployed with "data: none".
	if err := d.announceAsNewest(ctx); err != nil {
		p.warnOnError("announcing a deployment failed", err)
		return wire.ReplyOf(wire.Refuse(wire.CodeStorage,
			"the deployment is active on this host, but the cluster did not record it, so other function hosts may keep running the previous one: deploy again"))
	}

	// 4. Update the catalog, and take over the data of earlier code. If either step fails, the first call repeats it. But a
	// project with schedules may never get a call, so its owner has to be told if the catalog was not updated.
	written := p.updateCatalog(ctx, p.pool.clock())
	if !written && !p.store.moving && len(d.settings.Schedules) > 0 {
		return wire.ReplyOf(wire.Refuse(wire.CodeStorage,
			"the deployment is active, but the host could not save its schedules, so a restart may stop them: deploy again"))
	}
	if p.store.moving {
		return &wire.ReplyMessage{Sequence: m.Deployment.Sequence}
	}
	p.warnOnError("taking over a project's data failed", p.current.takeOverData(ctx))
	p.pool.log.Info("deployed", "project", p.id.String(), "code_hash", m.Deployment.CodeHash.String(), "sequence", m.Deployment.Sequence)
	return &wire.ReplyMessage{Sequence: m.Deployment.Sequence, Origins: p.current.origins}
}

// engineBundle returns the code in the form in which the engine loads it.
func (d *pendingDeployment) engineBundle() engine.Bundle {
	return engine.Bundle{
		Code:        d.Code,
		Limits:      engineLimits(d.settings.Limits, d.project.pool.Largest),
		Owner:       string(d.Deployment.Owner),
		Interpreter: func() ([]byte, error) { return d.interpreter, nil },
	}
}

// failureReply returns the reply for an error of installInStore. A refusal includes the sequence number to exceed.
func (d *pendingDeployment) failureReply(err error) *wire.ReplyMessage {
	if errors.Is(err, lastdeploy.ErrBehind) {
		err = wire.Refuse(wire.CodeStaleSequence, "another function host has the deployment with sequence %d; sign this one with a higher one",
			d.lastSequence)
	}
	reply := wire.ReplyOf(d.project.ownerRefusal(err))
	if _, isRefusal := err.(*wire.CallError); isRefusal {
		reply.Sequence = d.lastSequence
	}
	return reply
}

// installInStore opens or creates the project's store, and commits the deployment. The caller holds Project.mu.
func (d *pendingDeployment) installInStore(ctx context.Context) (err error) {
	p := d.project
	if err := d.openOrCreateStore(ctx); err != nil {
		return err
	}
	store := p.store
	d.stored, err = wire.Codec.Marshal(&d.Deployment)
	if err != nil {
		return err
	}
	if err := records.FinishDeletion(ctx, store.Map); err != nil { // another host may have started a deletion
		return err
	}
	const estimatedEntries = 6 // the number of store entries that a deployment writes
	reserved := int64(len(d.stored)+len(d.Code)+len(d.interpreter)) + estimatedEntries*entryBytes
	if err := p.pool.Reserve(ctx, reserved); err != nil {
		return err
	}
	defer store.settleMemory(reserved)

	pastHistory := cmp.Or(p.site.Read(p.id), &catalog.Entry{}).Past
	var beside bool // the project has "data: none", and another site had it first; see records.KeyBeside
	_, err = store.commitChange(ctx, func(tx *persist.Tx) (err error) {
		if len(pastHistory) > 0 { // the project has been deleted before, and its history continues
			if err := errors.Join(history.Resume(tx, pastHistory), history.KeepMarkKeys(tx, p.pool.Local.OldMarkKeys())); err != nil {
				return err
			}
		}
		inBranch := store.keyID != p.id
		beside, err = d.writeRecords(tx, inBranch)
		if err != nil || d.incomingMove == nil {
			return err
		}
		return d.awaitPages(tx)
	})
	if store.mustReopen(err) { // the next use reopens the store, and finds out which deployment is active
		return errors.Join(err, p.detachStore().close())
	}
	if err != nil {
		return err
	}
	store.beside = beside
	return nil
}

// openOrCreateStore opens the store for the deployment, unless another site has a newer deployment. The caller holds
// Project.mu.
func (d *pendingDeployment) openOrCreateStore(ctx context.Context) error {
	p := d.project
	const compareOnly = false // do not announce the deployment as the newest yet
	newest, err := p.deploymentRegister().Check(ctx, &d.Deployment, nil, compareOnly)
	if err != nil {
		d.lastSequence = newest.Sequence
		return err
	}

	// A branch is a separate store for a project that another site already has. First try without a branch, even if the owner
	// has asked to start afresh: if a project that no site has yet were created as a branch, other sites would not notice that
	// it exists.
	err = p.openAndLoad(ctx, catalog.CreateStore)
	if !errors.Is(err, catalog.ErrElsewhere) {
		return err
	}

	// Another site has the project. Without the owner's command, a branch is allowed only for "data: none", and only if the
	// deployment register is in use. An unused register cannot show whether this deployment has been replaced.
	knownToBeNewest := d.settings.Data == wire.DataNone && !newest.Unused
	if !d.startAfresh && !knownToBeNewest {
		return err
	}
	return p.openAndLoad(ctx, catalog.CreateBranch)
}

// writeRecords stores the deployment if it is a valid successor of the previous one. The result beside says whether the flag
// records.KeyBeside is set in the store afterwards; see updateBeside.
func (d *pendingDeployment) writeRecords(tx *persist.Tx, inBranch bool) (beside bool, err error) {
	if deleting, err := records.Deleting(tx); err != nil || deleting {
		return false, cmp.Or(err, errDeleting)
	}
	before, err := records.Deployment(tx)
	if err != nil {
		return false, err
	}
	d.lastSequence = before.Sequence
	if d.lastSequence > 0 {
		if refused := wire.CheckSuccessor(&d.Deployment, &before); refused != nil {
			return false, refused
		}
	}
	// A migration ends by deploying the same code again, and that must work even if the project is full.
	if before.CodeHash == d.Deployment.CodeHash {
		tx.Exceed(records.Reserve)
	}
	d.installed.Secrets, err = records.ReadSecrets(tx)
	if err != nil {
		return false, err
	}
	if d.settings.Data == wire.DataNone && len(d.installed.Secrets.List) > 0 {
		return false, refuseSecretsWithoutData()
	}

	keysErr := d.carryOverKeys(tx, &before)
	d.installed.Adopted, _ = tx.Has([]byte(records.KeyAdopted)) // a read error fails the whole transaction
	beside, besideErr := d.updateBeside(tx, inBranch)
	if errors.Is(besideErr, catalog.ErrElsewhere) {
		return false, besideErr
	}
	return beside, errors.Join(
		keysErr,
		besideErr,
		d.writeEngineOptions(tx),
		tx.Put([]byte(records.KeyDeployment), d.stored),
		records.PutCode(tx, d.Code),
		records.PutInterpreter(tx, d.interpreter),
	)
}

// updateBeside sets or clears the flag records.KeyBeside, and returns whether the flag is set afterwards. The flag marks a
// branch that a deployment with "data: none" has created without the owner's command to start afresh. A deployment with data
// to such a branch needs that command, and clears the flag. If the command is missing, updateBeside returns
// catalog.ErrElsewhere.
func (d *pendingDeployment) updateBeside(tx *persist.Tx, inBranch bool) (beside bool, err error) {
	beside, _ = tx.Has([]byte(records.KeyBeside)) // a read error fails the whole transaction
	hasData := d.settings.Data != wire.DataNone
	createsImplicitBranch := inBranch && d.lastSequence == 0 && !d.startAfresh
	switch {
	case beside && hasData && !d.startAfresh:
		return false, catalog.ErrElsewhere
	case beside && hasData:
		return false, tx.Delete([]byte(records.KeyBeside))
	case !beside && !hasData && createsImplicitBranch:
		return true, tx.Put([]byte(records.KeyBeside), nil)
	}
	return beside, nil
}

// writeEngineOptions records that the engine's current behavior applies to the deployment. Stored deployments without these
// records keep the behavior that their owners have tested.
func (d *pendingDeployment) writeEngineOptions(tx *persist.Tx) error {
	mark := records.SequenceMark(&d.Deployment)
	return errors.Join(
		tx.Put([]byte(records.KeyStrict), mark),
		tx.Put([]byte(records.KeyOrder), mark),
		tx.Put([]byte(records.KeyEnv), mark),
	)
}

// carryOverKeys reads the offset of the key version numbers (records.KeyShift) for the new code. It also records which keys
// the replaced deployment may have used, so that the next rotation copies them.
func (d *pendingDeployment) carryOverKeys(tx *persist.Tx, before *wire.Deployment) (err error) {
	d.installed.KeyShift, err = records.KeyShift(tx)
	if err != nil || len(before.Owner) == 0 { // without an owner, there is no deployment to replace
		return err
	}
	if before.CodeHash != d.Deployment.CodeHash {
		err = records.NoteCode(tx, before.CodeHash)
	}
	settings, _ := wire.ParseSettings(before.Settings) // those of the replaced deployment
	if settings.Data != wire.DataNone && d.settings.Data == wire.DataNone {
		err = errors.Join(err, tx.Put([]byte(records.KeyHadData), nil))
	}
	return err
}

// announceAsNewest records the deployment in the register of package lastdeploy, if the project uses that register, and
// stores the register's receipt.
func (d *pendingDeployment) announceAsNewest(ctx context.Context) error {
	const announce = true
	found, err := d.project.deploymentRegister().Check(ctx, &d.Deployment, nil, announce)
	if err != nil || len(found.Receipt) == 0 {
		return err
	}
	return d.project.store.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte(records.KeyReceipt), found.Receipt) })
}
