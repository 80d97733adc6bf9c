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
)

// errRedeployed says that a deployment came between the start of a call and its first kv operation. Old code must not touch the data of newer code.
var errRedeployed = errors.New("functions: different code was deployed")

// deployed is a verified deployment with its loaded code, in one open store.
type deployed struct {
	wire.Deployment
	store    *storage
	stored   []byte // the deployment as the store has it
	settings wire.Settings
	place    string // prefix of its functions' keys
	program  Program
	free     func()          // closes the program
	way      *egress.Project // nil if functions cannot fetch
	callers  callers.List
	habits   habits
	keys     userKeys
	secrets  records.Secrets
	adopted  atomic.Bool  // the project's key came from another runtime
	users    atomic.Int32 // running calls, and the Project while this is its current code

	// Project.mu guards the rest.
	ready   bool            // takeOverData is done
	origins []wire.CodeHash // the versions whose data it has taken over
	looked  time.Time       // at the register with the newest deployment
	doubt   error           // the result of that look
}

// newDeployed needs Project.mu.
func newDeployed(store *storage, d wire.Deployment, is *records.Installed, program Program, free func()) *deployed {
	s, _ := wire.ParseSettings(d.Settings) // verified
	in := &deployed{
		Deployment: d, store: store, stored: is.Deployment, settings: s, place: records.Place(&s, d.CodeHash), program: program, free: free,
		callers: callers.New(s.Callers), secrets: is.Secrets, looked: time.Now(),
		keys: newUserKeys(store),
	}
	in.keys.code, in.keys.shift, in.keys.pinned = d.CodeHash, is.KeyShift, s.Data == wire.DataNone
	if out := store.project.pool.Egress; out != nil {
		list, _ := egress.ParseList(s.Fetch)
		in.way = out.Project(list)
	}
	in.adopted.Store(is.Adopted)
	in.users.Store(1)
	return in
}

// release ends one use. The last one closes the program. Nil has none.
func (d *deployed) release() {
	if d == nil || d.users.Add(-1) > 0 {
		return
	}
	if d.way != nil {
		d.way.Close()
	}
	d.free()
}

// checkInForce returns errRedeployed if other code was deployed since, or the project was deleted.
func (d *deployed) checkInForce(tx *persist.Tx) error {
	stored, _, err := tx.Get([]byte(records.KeyDeployment))
	hasCode, herr := records.HasCode(tx) // a sealed project keeps its deployment when it is deleted
	if err = cmp.Or(err, herr); err == nil && (!hasCode || !bytes.Equal(stored, d.stored)) {
		err = errRedeployed
	}
	return err
}

// same reports whether the store has this deployment, and its functions the same key and secrets. Nil stands for no code.
func (d *deployed) same(tx *persist.Tx) (bool, error) {
	if d == nil {
		hasCode, err := records.HasCode(tx)
		return err == nil && !hasCode, err
	}
	adopted, err := tx.Has([]byte(records.KeyAdopted))
	changes, cerr := records.SecretChanges(tx)
	if err = cmp.Or(err, cerr, d.checkInForce(tx)); errors.Is(err, errRedeployed) {
		return false, nil
	}
	return err == nil && adopted == d.adopted.Load() && changes == d.secrets.Changes, err
}

// takeOverData gives the code the data that it continues, before its first call. After a crash or a deadline, the next call goes on with that.
// The caller holds Project.mu.
func (d *deployed) takeOverData(ctx context.Context) (err error) {
	if d.ready {
		return nil
	}
	defer d.store.settle(0)
	err = records.TakeOver(func(step func(*persist.Tx) error) error {
		return d.store.Update(ctx, func(tx *persist.Tx) error {
			if err := d.checkInForce(tx); err != nil { // another host may have deployed while this one was held up
				return err
			}
			return step(tx)
		})
	}, &d.settings, d.CodeHash)
	if err == nil && wire.OwnData(&d.settings) {
		d.origins, err = records.Read(ctx, d.store.Map, func(tx *persist.Tx) ([]wire.CodeHash, error) { return records.Origins(tx, d.CodeHash), nil })
	}
	if d.ready = err == nil; d.ready && d.keys.pinned {
		ctx, cancel := context.WithTimeout(ctx, catalog.LookTime)
		defer cancel()
		d.store.project.warn("pinning the keys of a stateless project failed", d.keys.publish(ctx))
	}
	return err
}

// serves refuses a caller that has pinned other code, a stronger promise about the data, or other origins of the data.
func (d *deployed) serves(code wire.CodeHash, promise string, trusted []wire.CodeHash) *wire.CallError {
	refuse := func(why wire.Code, format string, args ...any) *wire.CallError {
		return &wire.CallError{Code: why, InForce: d.CodeHash, Message: fmt.Sprintf(format, args...)}
	}
	switch data := d.settings.Data; {
	case d.CodeHash != code:
		return refuse(wire.CodeHashMismatch, "the deployed code is %s, with sequence %d", d.CodeHash, d.Sequence)
	case promise == "", data == wire.DataNone && (promise == wire.DataNone || promise == wire.DataCode):
		return nil
	case wire.Promised(promise) < 0 && promise != wire.DataNone:
		return refuse(wire.CodePromise, "this runtime does not support the data mode %.40q", promise)
	case promise == wire.DataNone || wire.Promised(promise) > wire.Promised(data):
		return refuse(wire.CodePromise, "the caller requires data: %s, but the owner deployed this code with data: %s", promise, cmp.Or(data, wire.DataProject))
	}
	for _, origin := range d.origins {
		switch {
		case slices.Contains(trusted, origin):
		case origin == wire.CodeHash{}:
			return refuse(wire.CodePromise, "the code has taken over data that any code of the project could write, which the caller does not trust")
		default:
			return refuse(wire.CodePromise, "the code has taken over data of code %s, which the caller does not trust", origin)
		}
	}
	return nil
}

// mayFetch reports whether the functions can reach other servers.
func (d *deployed) mayFetch() bool { return d.way != nil && len(d.settings.Fetch) > 0 }

// harmless reports whether a call leaves no trace but its answer. Then every host may run it, for any host's session.
func (d *deployed) harmless() bool {
	return d.settings.Data == wire.DataNone && len(d.settings.Fetch) == 0
}

var errCutOff = errors.New("functions: the cluster could not confirm that the project's code is current")

// LookAgain is how long a host relies on the register with the newest deployment.
const LookAgain = time.Minute

// stillNewest refuses code without data that another host has replaced. Without an answer of the cluster it returns errCutOff. The caller holds
// Project.mu.
func (d *deployed) stillNewest(ctx context.Context) error {
	relies := LookAgain
	if errors.Is(d.doubt, errCutOff) { // calls are refused at once for a while, or each would wait in vain
		relies = site.Pulse
	}
	if d.settings.Data != wire.DataNone || errors.Is(d.doubt, lastdeploy.ErrBehind) || time.Since(d.looked) < relies {
		return d.doubt
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), catalog.LookTime) // the answer is for all calls
	defer cancel()
	receipt, _ := records.Read(ctx, d.store.Map, records.Receipt) // a stopped store is no reason to refuse calls that need none
	_, d.doubt = d.store.project.newest().Check(ctx, &d.Deployment, receipt, false)
	if d.looked = time.Now(); d.doubt != nil && !errors.Is(d.doubt, lastdeploy.ErrBehind) {
		d.store.project.warn("calls to a stateless project are refused as busy until the cluster responds", d.doubt)
		d.doubt = errCutOff
	}
	return d.doubt
}

// habit is what a function has done so far. It decides only how the next call begins.
type habit struct {
	reads  bool // it has always ended without a change
	asks   bool // and at least once after a fetch
	writes bool
}

type habits struct {
	mu         sync.Mutex
	byFunction map[string]habit
}

func (h *habits) of(function string) habit {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.byFunction[function]
}

func (h *habits) note(function string, wrote, fetched bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.byFunction == nil {
		h.byFunction = map[string]habit{}
	}
	if was := h.byFunction[function]; wrote || was.writes {
		h.byFunction[function] = habit{writes: true}
	} else {
		h.byFunction[function] = habit{reads: true, asks: was.asks || fetched}
	}
}
