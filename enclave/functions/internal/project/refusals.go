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
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// errStoreStopped says that the commit of another call has stopped the store. This call has stored nothing.
var errStoreStopped = errors.New("functions: the project's store failed during another call")

// waitsForApprovers reports whether a store opens again when approvers have enabled its key, or have signed a lost rotation again.
func waitsForApprovers(err error) bool {
	return errors.Is(err, workloadkeys.ErrDisabled) || errors.Is(err, persist.ErrLostRotation)
}

// needsRepair reports whether a key was refused because a recovery has left its version in doubt. Trying again does not help.
func needsRepair(err error) bool {
	return errors.Is(err, workloadkeys.ErrAmbiguous) || errors.Is(err, workloadkeys.ErrConflict) || errors.Is(err, workloadkeys.ErrOtherKey)
}

// NotFound refuses a request for a project that has no store.
func NotFound(id wire.ProjectID) *wire.CallError {
	return wire.Refuse(wire.CodeProjectNotFound, "this runtime's host has no files of project %s", id)
}

// Refusal tells a caller what became of its request after an error of the catalog, for a project that is not open.
func (pl *Pool) Refusal(id wire.ProjectID, err error) *wire.CallError {
	at, _ := pl.SiteOf(id)
	return newProject(pl, at, id).refusal(err)
}

// refusal tells a caller what became of its request. The texts of the errors name sizes and versions, and never contents. wire.CodeStorage
// leaves the outcome open. Every other code says that nothing was stored.
func (p *Project) refusal(err error) *wire.CallError {
	is := func(target error) bool { return errors.Is(err, target) }
	if refused, decided := err.(*wire.CallError); decided {
		return refused
	}
	for _, passing := range []error{errDeleting, errMemory, errStoreStopped, errWaited, catalog.ErrWriteRate} {
		if is(passing) && !is(persist.ErrOutcome) {
			return wire.Refuse(wire.CodeBusy, "%v; try again", passing)
		}
	}
	switch {
	case is(persist.ErrOutcome):
		if p.warn("a project's store failed", err); is(persist.ErrNoRoom) { // the database may lie
			return wire.Refuse(wire.CodeStorage, "the database reports that it is full; it is unknown whether the change was committed")
		}
		return wire.Refuse(wire.CodeStorage, "the database or the cluster did not confirm a change in time; it is unknown whether it was committed")
	case is(workloadkeys.ErrDisabled):
		problem, _ := errors.AsType[*api.Problem](err)
		p.warn("a project needs a disabled key version", err)
		return wire.Refuse(wire.CodeBusy, "the project needs an earlier key, and %s", problem.Detail)
	case is(workloadkeys.ErrOnlyInCopy):
		p.warn("a project's key is stored on another function host", err)
		return wire.Refuse(wire.CodeElsewhere, "this function host would derive a different key than the project has used. Call the project's original host, which keeps the key in its store")
	case is(workloadkeys.ErrAmbiguous):
		p.warn("a project cannot get its key", err)
		return wire.Refuse(wire.CodeBusy, "the cluster was restored, and cannot tell whether the project's key is new. Ask the approvers of the host's policy to run 'claviger repair', and to finish with its step --all-started")
	case needsRepair(err):
		p.warn("a project cannot get its key", err)
		return wire.Refuse(wire.CodeBusy, "the cluster may have lost the version of the project's key. Ask the approvers of the host's policy to run 'claviger repair'")
	case is(persist.ErrLostRotation):
		p.warn("a project needs a later key version than the cluster has", err)
		return wire.LostRotation()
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
	case is(errCutOff):
		return wire.Refuse(wire.CodeBusy, "%v; try again, or use another host", errCutOff)
	case is(wire.ErrUnreached):
		return wire.Refuse(wire.CodeBusy, "%v", wire.ErrUnreached)
	case is(errNoData):
		return &wire.CallError{Code: wire.CodeScript, Name: "Error", Message: "the project is deployed with data: none, so its functions cannot use kv"}
	case is(errRedeployed):
		return wire.Refuse(wire.CodeHashMismatch, "different code was deployed while the call ran")
	case is(errOvertaken), is(persist.ErrAborted), lostToRival(p.site, err):
		return wire.Refuse(wire.CodeBusy, "other calls changed the project's data first; try again")
	case is(errAdopted):
		return wire.Refuse(wire.CodeBusy, "%v while the call ran; try again", errAdopted)
	case is(records.ErrTooManyJobs):
		return wire.Refuse(wire.CodeBusy, "%v: %d; try again when some have finished", records.ErrTooManyJobs, records.MaxJobs)
	case stores.IsNewer(err):
		p.warn("a project's store is newer than its register, and must not be replaced", err)
		return wire.Refuse(wire.CodeStorage, "%v", err)
	case is(persist.ErrRolledBack), is(persist.ErrConflict) && !is(persist.ErrFailed):
		p.warn("a project's store was rolled back", err)
		return wire.Refuse(wire.CodeStorageRolledBack, "%v", err)
	case is(history.ErrPutBack):
		return wire.Refuse(wire.CodeOlderState, "%v; the operator of this function host must restore the newest copy, or restart the host to leave the decision to callers", history.ErrPutBack)
	case is(persist.ErrRetired):
		p.pool.log.Error("a project cannot be decrypted with any live key version. If it uses a retired version, restore a newer copy"+p.pool.Local.OrLostRotation(), "project", p.id.String(), "error", err)
		return wire.Refuse(wire.CodeStorage, "the project's data is encrypted with a retired key version, or belongs to another runtime%s", p.pool.Local.OrLostRotation())
	case is(persist.ErrWrongKey):
		p.pool.log.Error("a project belongs to another runtime. If it was written by a build with no runtime configured, start that build again in the same way: its log explains how to hand its projects over to a policy"+p.pool.Local.OrLostRotation(),
			"project", p.id.String(), "error", err)
		return wire.Refuse(wire.CodeStorage, "the project belongs to another runtime; ask the operator of this function host to check its log%s", p.pool.Local.OrLostRotation())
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
	if p.warn("a project's store failed", err); p.site.Shared() && !is(persist.ErrCorrupt) {
		return wire.Refuse(wire.CodeBusy, "%v", wire.ErrUnreached)
	}
	return wire.Refuse(wire.CodeStorage, "%v", err)
}

// ownerRefusal is refusal for a deployment or an order.
func (p *Project) ownerRefusal(err error) *wire.CallError {
	if errors.Is(err, errMoving) {
		return wire.Refuse(wire.CodeBadOrder, "%v; finish the migration with 'claviger fn move', cancel it with --back, or remove this copy with 'claviger fn delete'", errMoving)
	}
	return p.refusal(err)
}

// engineLimitCodes are the limits that a script can run into. A limit counts more than the exception that it became.
var engineLimitCodes = []struct {
	is   error
	code wire.Code
}{
	{engine.ErrDeadline, wire.CodeDeadline}, {engine.ErrMemory, wire.CodeMemory}, {engine.ErrStack, wire.CodeStack},
	{engine.ErrNoFunction, wire.CodeFunctionNotFound}, {engine.ErrArguments, wire.CodeBadArguments},
	{engine.ErrTooLarge, wire.CodeTooLarge}, {engine.ErrUnsettled, wire.CodeUnsettled},
}

// overLimit is an error of the engine whose text names the limit, and nothing that the script has made.
type overLimit interface {
	error
	OverLimit()
}

// engineRefusal tells a caller or an owner why the engine has failed.
func (p *Project) engineRefusal(err error) *wire.CallError {
	script, threw := errors.AsType[*engine.ScriptError](err)
	for _, c := range engineLimitCodes {
		if !errors.Is(err, c.is) {
			continue
		}
		refused := wire.Refuse(c.code, "%v", c.is)
		if limit, ok := errors.AsType[overLimit](err); ok && errors.Is(limit, c.is) {
			refused.Message = limit.Error()
		}
		if threw {
			refused.Stack, refused.Logs = script.Stack, wire.UnpackLogs(logsOf(script.Logs()))
		}
		return refused
	}
	switch {
	case threw:
		return &wire.CallError{Code: wire.CodeScript, Name: script.Name, Message: script.Message, Stack: script.Stack, Logs: wire.UnpackLogs(logsOf(script.Logs()))}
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
