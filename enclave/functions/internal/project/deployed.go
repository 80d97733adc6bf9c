package project

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/functions/internal/callers"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/lastdeploy"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/register"
)

// errRedeployed reports that other code was deployed between the start of a call and its first kv operation. Old code
// must not touch the data of newer code.
var errRedeployed = errors.New("functions: different code was deployed")

// deployed is a verified deployment whose code is loaded. It belongs to one open store.
type deployed struct {
	wire.Deployment
	store        *storage
	stored       []byte // the deployment as it is encoded in the store
	settings     wire.Settings
	keyPrefix    string // the prefix of the store keys that its functions use
	program      Program
	isWorker     bool
	closeProgram func()
	egress       *egress.Project // nil if functions cannot fetch
	callers      callers.List
	patterns     accessPatterns
	keys         userKeys
	secrets      records.Secrets
	adopted      atomic.Bool  // the project's key came from another runtime
	refs         atomic.Int32 // one for each running call, and one while this is Project.current

	// Project.mu guards the fields below.
	dataTakenOver bool            // takeOverData has succeeded
	origins       []wire.CodeHash // the code versions whose data it has taken over
	lastCheck     time.Time       // when checkStillNewest last asked the cluster
	lastCheckErr  error           // the result of that check
}

// newDeployed returns a loaded deployment whose reference count is 1. The caller holds Project.mu.
func newDeployed(store *storage, deployment wire.Deployment, installed *records.Installed, program Program, closeProgram func()) *deployed {
	settings, _ := wire.ParseSettings(deployment.Settings) // already verified
	d := &deployed{
		Deployment:   deployment,
		store:        store,
		stored:       installed.Deployment,
		settings:     settings,
		keyPrefix:    records.Place(&settings, deployment.CodeHash),
		program:      program,
		isWorker:     isWorker(installed.Code),
		closeProgram: closeProgram,
		callers:      callers.New(settings.Callers),
		secrets:      installed.Secrets,
		lastCheck:    time.Now(),
		keys:         newUserKeys(store),
	}
	d.keys.code = deployment.CodeHash
	d.keys.shift = installed.KeyShift
	d.keys.pinned = settings.Data == wire.DataNone
	if client := store.project.pool.Egress; client != nil {
		allowed, _ := egress.ParseList(settings.Fetch)
		d.egress = client.Project(allowed)
	}
	d.adopted.Store(installed.Adopted)
	d.refs.Store(1)
	return d
}

// release drops one reference, and closes the program when the last one is gone. It does nothing if d is nil.
func (d *deployed) release() {
	if d == nil || d.refs.Add(-1) > 0 {
		return
	}
	if d.egress != nil {
		d.egress.Close()
	}
	d.closeProgram()
}

// checkStillDeployed returns errRedeployed if the store now has another deployment, or if the project was deleted.
func (d *deployed) checkStillDeployed(tx *persist.Tx) error {
	stored, _, err := tx.Get([]byte(records.KeyDeployment))
	hasCode, codeErr := records.HasCode(tx) // a project with "data: sealed" keeps its deployment when it is deleted
	if err := cmp.Or(err, codeErr); err != nil {
		return err
	}
	if !hasCode || !bytes.Equal(stored, d.stored) {
		return errRedeployed
	}
	return nil
}

// matchesStore reports whether the store still has this deployment, with the same project key and the same secrets. If
// d is nil, it reports whether the store has no code.
func (d *deployed) matchesStore(tx *persist.Tx) (bool, error) {
	if d == nil {
		hasCode, err := records.HasCode(tx)
		return err == nil && !hasCode, err
	}
	adopted, adoptedErr := tx.Has([]byte(records.KeyAdopted))
	changes, secretsErr := records.SecretChanges(tx)
	deploymentErr := d.checkStillDeployed(tx)
	err := cmp.Or(adoptedErr, secretsErr, deploymentErr)
	if errors.Is(err, errRedeployed) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return adopted == d.adopted.Load() && changes == d.secrets.Changes, nil
}

// takeOverData gives the code the data of the earlier code versions that it succeeds. This must be complete before the code's
// first call. If a crash or a timeout interrupts it, the next call resumes it. The caller holds Project.mu.
func (d *deployed) takeOverData(ctx context.Context) (err error) {
	if d.dataTakenOver {
		return nil
	}
	defer d.store.settleMemory(0)
	update := func(step func(*persist.Tx) error) error {
		return d.store.Update(ctx, func(tx *persist.Tx) error {
			if err := d.checkStillDeployed(tx); err != nil { // another host may have deployed while this one was delayed
				return err
			}
			return step(tx)
		})
	}
	if err := records.TakeOver(update, &d.settings, d.CodeHash); err != nil {
		return err
	}
	if wire.OwnData(&d.settings) { // the code's data is private to its version
		d.origins, err = records.Read(ctx, d.store.Map, func(tx *persist.Tx) ([]wire.CodeHash, error) {
			return records.Origins(tx, d.CodeHash), nil
		})
		if err != nil {
			return err
		}
	}
	d.dataTakenOver = true

	if d.keys.pinned {
		ctx, cancel := context.WithTimeout(ctx, catalog.LookupTimeout)
		defer cancel()
		d.store.project.warnOnError("pinning the keys of a stateless project failed", d.keys.pinUsedKeys(ctx))
	}
	return nil
}

// checkExpectations refuses a caller whose expectations the deployment does not meet. Every caller names the code that it
// expects. A caller can also require a minimum data mode, called the promise. If it does, the code must also have taken over
// data only from the code versions in trusted.
func (d *deployed) checkExpectations(code wire.CodeHash, promise string, trusted []wire.CodeHash) *wire.CallError {
	refuse := func(why wire.Code, format string, args ...any) *wire.CallError {
		return &wire.CallError{Code: why, InForce: d.CodeHash, Message: fmt.Sprintf(format, args...)}
	}
	data := d.settings.Data
	metByHavingNoData := data == wire.DataNone && (promise == wire.DataNone || promise == wire.DataCode)
	switch {
	case d.CodeHash != code:
		return refuse(wire.CodeHashMismatch, "the deployed code is %s, with sequence %d", d.CodeHash, d.Sequence)
	case promise == "", metByHavingNoData:
		return nil
	// wire.Promised ranks the data modes by strength. It is negative for all modes but "code" and "sealed".
	case wire.Promised(promise) < 0 && promise != wire.DataNone:
		return refuse(wire.CodePromise, "this runtime does not support the data mode %.40q", promise)
	case promise == wire.DataNone || wire.Promised(promise) > wire.Promised(data): // the deployment's data mode is weaker than required
		return refuse(wire.CodePromise, "the caller requires data: %s, but the owner deployed this code with data: %s",
			promise, cmp.Or(data, wire.DataProject))
	}
	for _, origin := range d.origins {
		if slices.Contains(trusted, origin) {
			continue
		}
		if origin == (wire.CodeHash{}) { // the zero hash stands for the project's shared data
			return refuse(wire.CodePromise, "the code has taken over data that any code of the project could write, which the caller does not trust")
		}
		return refuse(wire.CodePromise, "the code has taken over data of code %s, which the caller does not trust", origin)
	}
	return nil
}

// mayBeOutdatedCopy reports whether calls must confirm a store in files, because another copy of it may have newer data, code,
// callers or secrets. With "data: none", checkStillNewest takes the place of that.
func (d *deployed) mayBeOutdatedCopy() bool {
	return d.store.hasRegister && !d.store.Shared() && d.settings.Data != wire.DataNone
}

// mayFetch reports whether the functions can reach other servers.
func (d *deployed) mayFetch() bool { return d.egress != nil && len(d.settings.Fetch) > 0 }

// hasNoSideEffects reports whether a call can have no effect other than its reply. If so, any host may run the call,
// regardless of which host issued its session.
func (d *deployed) hasNoSideEffects() bool {
	return d.settings.Data == wire.DataNone && len(d.settings.Fetch) == 0
}

var errCodeUnconfirmed = errors.New("functions: the cluster could not confirm that the project's code is current")

// LookAgain is how long a host relies on its last check that a deployment with "data: none" is the newest.
const LookAgain = time.Minute

// checkStillNewest refuses a deployment with "data: none" that has been replaced at another site. It caches the cluster's
// answer, and returns errCodeUnconfirmed if the cluster does not respond. The caller holds Project.mu.
func (d *deployed) checkStillNewest(ctx context.Context) error {
	validFor := LookAgain
	if errors.Is(d.lastCheckErr, errCodeUnconfirmed) { // fail fast for a short time, so that not every call waits in vain
		validFor = site.Pulse
	}
	replaced := errors.Is(d.lastCheckErr, lastdeploy.ErrBehind) // a replacement is final, so there is no need to ask again
	if d.settings.Data != wire.DataNone || replaced || time.Since(d.lastCheck) < validFor {
		return d.lastCheckErr
	}

	// The answer is cached for all calls, so the cancellation of this call must not abort the check.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), catalog.LookupTimeout)
	defer cancel()
	receipt, _ := records.Read(register.Deferred(ctx), d.store.Map, records.Receipt) // a failed store must not block calls that need no store
	const compareOnly = false                                                        // do not announce the deployment as the newest
	_, err := d.store.project.deploymentRegister().Check(ctx, &d.Deployment, receipt, compareOnly)
	d.lastCheck = time.Now()
	if err != nil && !errors.Is(err, lastdeploy.ErrBehind) {
		d.store.project.warnOnError("calls to a stateless project are refused as busy until the cluster responds", err)
		err = errCodeUnconfirmed
	}
	d.lastCheckErr = err
	return err
}

// accessPattern summarizes how a function has used the store so far. It is only a hint for how to start the function's
// next call.
type accessPattern struct {
	readOnly bool // no call has changed anything
	fetches  bool // readOnly is set, and at least one call has used fetch
	writes   bool // at least one call has changed something
}

// accessPatterns holds the accessPattern of each function of a deployment.
type accessPatterns struct {
	mu         sync.Mutex
	byFunction map[string]accessPattern
}

func (a *accessPatterns) lookUp(function string) accessPattern {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.byFunction[function]
}

func (a *accessPatterns) recordCall(function string, wrote, fetched bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.byFunction == nil {
		a.byFunction = map[string]accessPattern{}
	}
	if was := a.byFunction[function]; wrote || was.writes {
		a.byFunction[function] = accessPattern{writes: true}
	} else {
		a.byFunction[function] = accessPattern{readOnly: true, fetches: was.fetches || fetched}
	}
}
