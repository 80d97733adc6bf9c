package project

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/lastdeploy"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/transfer"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// errStoreStopped reports that the store has failed during the commit of another call. This call has stored nothing.
var errStoreStopped = errors.New("functions: the project's store failed during another call")

// waitsForApprovers reports whether an error goes away once the approvers have enabled a key version, or have signed a
// lost rotation again.
func waitsForApprovers(err error) bool {
	return errors.Is(err, workloadkeys.ErrDisabled) || errors.Is(err, persist.ErrLostRotation)
}

// needsRepair reports whether a key was refused because its version is uncertain after a recovery. Retrying does not
// help.
func needsRepair(err error) bool {
	return errors.Is(err, workloadkeys.ErrAmbiguous) || errors.Is(err, workloadkeys.ErrConflict) || errors.Is(err, workloadkeys.ErrOtherKey)
}

// NotFound returns the refusal for a request to a project that has no store.
func NotFound(id wire.ProjectID) *wire.CallError {
	return wire.Refuse(wire.CodeProjectNotFound, "this runtime's host has no files of project %s", id)
}

// Refusal converts an error of the catalog into a refusal for the caller, for a project that is not open.
func (pl *Pool) Refusal(id wire.ProjectID, err error) *wire.CallError {
	projectSite, _ := pl.SiteOf(id)
	return newProject(pl, projectSite, id).refusalFor(err)
}

// RefusalIfPaused returns the refusal for a request that must not start now, or nil.
func (pl *Pool) RefusalIfPaused() *wire.CallError {
	if pl.Paused == nil {
		return nil
	}
	if err := pl.Paused(); err != nil {
		return wire.Refuse(wire.CodeBusy, "%v", err)
	}
	return nil
}

// refusalFor converts an error into a refusal for the caller, and logs the errors that concern the operator. Error
// texts can be passed on, because they mention sizes and versions but never contents. The code wire.CodeStorage means that
// the outcome of the request is unknown. Every other code guarantees that nothing was stored.
//
// An error can match several cases, so their order matters.
func (p *Project) refusalFor(err error) *wire.CallError {
	is := func(target error) bool { return errors.Is(err, target) }
	if refused, ok := err.(*wire.CallError); ok {
		return refused
	}
	for _, transient := range []error{errDeleting, errMemory, errStoreStopped, errWaitedTooLong, catalog.ErrWriteRate} {
		if is(transient) && !is(persist.ErrOutcome) {
			return wire.Refuse(wire.CodeBusy, "%v; try again", transient)
		}
	}

	switch {
	case is(persist.ErrOutcome): // it is unknown whether a commit has succeeded
		p.warnOnError("a project's store failed", err)
		if is(persist.ErrNoRoom) { // the database is not trusted, and may have committed anyway
			return wire.Refuse(wire.CodeStorage, "the database reports that it is full; it is unknown whether the change was committed")
		}
		return wire.Refuse(wire.CodeStorage, "the database or the cluster did not confirm a change in time; it is unknown whether it was committed")

		// The project cannot get a key.
	case is(workloadkeys.ErrDisabled):
		problem, _ := errors.AsType[*api.Problem](err)
		p.warnOnError("a project needs a disabled key version", err)
		return wire.Refuse(wire.CodeBusy, "the project needs an earlier key, and %s", problem.Detail)
	case is(workloadkeys.ErrOnlyInCopy):
		p.warnOnError("a project's key is stored on another function host", err)
		return wire.Refuse(wire.CodeElsewhere,
			"this function host would derive a different key than the project has used. Call the project's original host, which keeps the key in its store")
	case is(workloadkeys.ErrAmbiguous):
		p.warnOnError("a project cannot get its key", err)
		return wire.Refuse(wire.CodeBusy,
			"the cluster was restored, and cannot tell whether the project's key is new. Ask the approvers of the host's policy to run "+
				"'claviger repair POLICY --key KEY', and to choose its version with --move. Their --all-started then ends this refusal for other new projects")
	case needsRepair(err):
		p.warnOnError("a project cannot get its key", err)
		return wire.Refuse(wire.CodeBusy,
			"the cluster may have lost the version of the project's key. Ask the approvers of the host's policy to run 'claviger repair'")
	case (p.site.Shared() || is(register.ErrUnchecked)) && refusal.RepairOf(err) != refusal.NoRepair:
		p.warnOnError("a project waits for the repair of the cluster", err)
		return wire.Refuse(wire.CodeBusy,
			"the cluster was restored, and waits for its repair. Ask the approvers of the host's policy to finish 'claviger repair'")
	case is(persist.ErrLostRotation):
		p.warnOnError("a project needs a later key version than the cluster has", err)
		return wire.LostRotation()

		// This host cannot serve the project, or not at the moment.
	case is(persist.ErrNotFound):
		return NotFound(p.id)
	case is(catalog.ErrElsewhere):
		return wire.Refuse(wire.CodeElsewhere, "another function host has the project, or this one has lost its files")
	case is(errMoving):
		return wire.Refuse(wire.CodeElsewhere, "%v", errMoving)
	case is(transfer.ErrSeal):
		return wire.Refuse(wire.CodeBadOrder, "%v", transfer.ErrSeal)
	case is(lastdeploy.ErrBehind):
		return wire.Refuse(wire.CodeElsewhere, "%v; ask its owner to deploy it on this host too", lastdeploy.ErrBehind)
	case is(errCodeUnconfirmed):
		return wire.Refuse(wire.CodeBusy, "%v; try again, or use another host", errCodeUnconfirmed)
	case is(register.ErrUnchecked):
		p.warnOnError("a project's calls are refused as busy until the cluster confirms its store", err)
		return wire.Refuse(wire.CodeBusy, "the cluster could not confirm that this host has the newest data; try again")
	case is(wire.ErrUnreached):
		return wire.Refuse(wire.CodeBusy, "%v", wire.ErrUnreached)

		// The call itself cannot complete.
	case is(errNoData):
		return &wire.CallError{
			Code:    wire.CodeScript,
			Name:    "Error",
			Message: "the project is deployed with data: none, so its functions cannot use kv",
		}
	case is(errRedeployed):
		return wire.Refuse(wire.CodeHashMismatch, "different code was deployed while the call ran")
	case is(errOvertaken), is(persist.ErrAborted), lostToOtherHost(p.site, err):
		return wire.Refuse(wire.CodeBusy, "other calls changed the project's data first; try again")
	case is(errAdopted):
		return wire.Refuse(wire.CodeBusy, "%v while the call ran; try again", errAdopted)
	case is(records.ErrTooManyJobs):
		return wire.Refuse(wire.CodeBusy, "%v: %d; try again when some have finished", records.ErrTooManyJobs, records.MaxJobs)

		// The store does not match its register or its history, or cannot be decrypted.
	case stores.IsNewer(err):
		p.warnOnError("a project's store is newer than its register, and must not be replaced", err)
		return wire.Refuse(wire.CodeStorage, "%v", err)
	case is(persist.ErrRolledBack), is(persist.ErrConflict) && !is(persist.ErrFailed):
		p.warnOnError("a project's store was rolled back", err)
		return wire.Refuse(wire.CodeStorageRolledBack, "%v", err)
	case is(history.ErrPutBack):
		return wire.Refuse(wire.CodeOlderState,
			"%v; the operator of this function host must restore the newest copy, or restart the host to leave the decision to callers",
			history.ErrPutBack)
	case is(persist.ErrRetired):
		hint := p.pool.Local.OrLostRotation()
		p.pool.log.Error("a project cannot be decrypted with any live key version. If it uses a retired version, restore a newer copy"+hint,
			"project", p.id.String(), "error", err)
		return wire.Refuse(wire.CodeStorage, "the project's data is encrypted with a retired key version, or belongs to another runtime%s", hint)
	case is(persist.ErrWrongKey):
		hint := p.pool.Local.OrLostRotation()
		p.pool.log.Error(
			"a project belongs to another runtime. If it was written by a build with no runtime configured, start that build again in the same way: its log explains how to hand its projects over to a policy"+hint,
			"project", p.id.String(), "error", err)
		return wire.Refuse(wire.CodeStorage, "the project belongs to another runtime; ask the operator of this function host to check its log%s", hint)

		// A quota is exhausted.
	case is(persist.ErrNoRoom):
		return wire.Refuse(wire.CodeStorageFull, "the database of this function host is full; nothing was changed")
	case is(persist.ErrTooLarge):
		return wire.Refuse(wire.CodeStorageFull, "%v", err)
	case is(catalog.ErrTableFull):
		return wire.Refuse(wire.CodeStorageFull, "%v; delete data, or ask the host's operator for more capacity", catalog.ErrTableFull)
	case is(catalog.ErrDisk):
		return wire.Refuse(wire.CodeStorageFull, "%v", catalog.ErrDisk)
	case is(catalog.ErrProjects):
		return wire.Refuse(wire.CodeQuota, "%v; ask the host's operator for more capacity", err)

	case is(errLoad):
		return p.engineRefusal(err)
	}

	// No case has matched. With a shared database, any error other than corruption is treated as a temporary outage.
	p.warnOnError("a project's store failed", err)
	if p.site.Shared() && !is(persist.ErrCorrupt) {
		return wire.Refuse(wire.CodeBusy, "%v", wire.ErrUnreached)
	}
	return wire.Refuse(wire.CodeStorage, "%v", err)
}

// ownerRefusal is like refusalFor, for a deployment or an owner command.
func (p *Project) ownerRefusal(err error) *wire.CallError {
	if errors.Is(err, errMoving) {
		return wire.Refuse(wire.CodeBadOrder,
			"%v; finish the migration with 'claviger fn move', cancel it with --back, or remove this copy with 'claviger fn delete'", errMoving)
	}
	return p.refusalFor(err)
}

// engineLimitCodes maps the limits that a script can run into to refusal codes. A limit takes precedence over the
// exception that it has caused in the script.
var engineLimitCodes = []struct {
	err  error
	code wire.Code
}{
	{engine.ErrDeadline, wire.CodeDeadline},
	{engine.ErrMemory, wire.CodeMemory},
	{engine.ErrStack, wire.CodeStack},
	{engine.ErrNoFunction, wire.CodeFunctionNotFound},
	{engine.ErrArguments, wire.CodeBadArguments},
	{engine.ErrTooLarge, wire.CodeTooLarge},
	{engine.ErrUnsettled, wire.CodeUnsettled},
}

// overLimit is an engine error whose text describes the exceeded limit, and contains nothing that the script has
// produced.
type overLimit interface {
	error
	OverLimit()
}

// engineRefusal converts an error of the engine into a refusal for the caller or the owner.
func (p *Project) engineRefusal(err error) *wire.CallError {
	script, threw := errors.AsType[*engine.ScriptError](err)
	for _, c := range engineLimitCodes {
		if !errors.Is(err, c.err) {
			continue
		}
		refused := wire.Refuse(c.code, "%v", c.err)
		if limit, ok := errors.AsType[overLimit](err); ok && errors.Is(limit, c.err) { // prefer the more detailed text, which is safe to pass on
			refused.Message = limit.Error()
		}
		if threw {
			refused.Stack = script.Stack
			refused.Logs = wire.UnpackLogs(logsOf(script.Logs()))
		}
		return refused
	}
	switch {
	case threw:
		return &wire.CallError{
			Code:    wire.CodeScript,
			Name:    script.Name,
			Message: script.Message,
			Stack:   script.Stack,
			Logs:    wire.UnpackLogs(logsOf(script.Logs())),
		}
	case errors.Is(err, engine.ErrSnapshot):
		return wire.Refuse(wire.CodeSnapshot, "%s", strings.TrimPrefix(err.Error(), errLoad.Error()+": "))
	case errors.Is(err, engine.ErrNoExports):
		return wire.Refuse(wire.CodeBadBundle, "%v", engine.ErrNoExports)
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return wire.Refuse(wire.CodeDeadline, "%v", engine.ErrDeadline)
	}
	p.pool.log.Warn("a call failed inside the runtime", "project", p.id.String(), "kind", fmt.Sprintf("%T", err))
	return wire.Refuse(wire.CodeInternal, "the runtime failed; try again")
}
