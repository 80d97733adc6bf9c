package stores

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/pause"
)

// Reopening opens all stores of one owner after a recovery of the cluster that lost entries. Each store then presents its receipt, which
// brings its register up to date. That must happen before people confirm the registers, because a store that is newer than a confirmed
// register stays closed until they accept it.
type Reopening struct {
	// Keys must be refreshed by the owner: see workloadkeys.Watch.
	Keys workloadkeys.Source
	// Unused is a register that nobody writes. It is unconfirmed from a loss until people confirm all registers.
	Unused persist.Register
	// Holder and List are as in Rotation.
	Holder func() (string, error)
	List   func(context.Context) ([]string, error)
	// Open opens a store for writing if it is closed, and calls PresentReceipt. It must return nil for a store that is gone or belongs to
	// another owner.
	Open func(ctx context.Context, store string) error
	Log  *slog.Logger

	confirmedEpoch uint64 // an epoch whose registers are known to be confirmed
	pass           *pass  // nil while the registers are confirmed
}

// A pass is the work of a Reopening in one epoch.
type pass struct {
	left      []string // stores that have not presented their receipt yet
	total     int
	unchanged uint64
	epoch     uint64
	reported  *Report // nil before the first report
}

const (
	reopenInterval = 2 * time.Second // for a workload that notices a recovery without asking the cluster
	probeInterval  = 5 * time.Second // for any other, and after a failure
	probeTimeout   = 15 * time.Second
	openTimeout    = 5 * time.Minute // one store must not hold up the others for ever
)

// Run calls Check until ctx ends.
func (r *Reopening) Run(ctx context.Context) {
	for {
		r.Check(ctx)
		rest := probeInterval
		if r.knowsConfirmed() {
			rest = reopenInterval
		}
		if pause.For(ctx, rest) != nil {
			return
		}
	}
}

// Check opens the stores that are left, if the registers are unconfirmed. Whatever fails is tried again by the next call. Calls must not
// overlap with each other, or with Run.
func (r *Reopening) Check(ctx context.Context) {
	if r.knowsConfirmed() {
		return
	}
	epoch := r.epoch()
	asking, cancel := context.WithTimeout(ctx, probeTimeout)
	_, _, err := r.Unused.Read(asking)
	cancel()
	switch {
	case err == nil:
		r.pass = nil
		if r.withdrawAfterConfirmation(ctx, epoch) == nil {
			r.confirmedEpoch = epoch
		}
	case errors.Is(err, persist.ErrUnconfirmed):
		if err := r.continuePass(ctx); err != nil && ctx.Err() == nil {
			r.Log.Warn("the cluster was recovered, and does not know yet that this workload has opened its stores; retrying", "error", err)
		}
	} // the readiness check reports an outage of the cluster
}

// policyKeys returns nil if the stores do not belong to a policy. Only a policy has holds, and only its keys are refreshed.
func (r *Reopening) policyKeys() *workloadkeys.Keys {
	if keys, ok := r.Keys.(*workloadkeys.Keys); ok && keys.Governed() {
		return keys
	}
	return nil
}

// epoch returns 0 if the epoch is unknown.
func (r *Reopening) epoch() uint64 {
	if keys, ok := r.Keys.(*workloadkeys.Keys); ok {
		return keys.Epoch()
	}
	return 0
}

// knowsConfirmed reports whether the cluster need not be asked. Only a new epoch makes registers unconfirmed.
func (r *Reopening) knowsConfirmed() bool {
	return r.policyKeys() != nil && r.confirmedEpoch != 0 && r.confirmedEpoch == r.epoch()
}

func (r *Reopening) continuePass(ctx context.Context) error {
	if epoch := r.epoch(); r.pass == nil || r.pass.epoch != epoch {
		all, err := r.List(ctx)
		if err != nil {
			return fmt.Errorf("listing the stores: %w", err)
		}
		r.pass = &pass{left: all, total: len(all), epoch: epoch}
	}
	p := r.pass
	if p.total == 0 { // instances share one name, so one without a disk must not report for the others
		return nil
	}
	failure := r.openStoresLeft(ctx)
	if err := ctx.Err(); err != nil {
		return err
	}
	name, err := r.Holder()
	if err != nil {
		return err
	}
	report := Report{Workload: name, Epoch: p.epoch, Unchanged: p.unchanged, Failed: uint64(len(p.left))}
	if p.reported != nil && *p.reported == report {
		return nil
	}
	if failure != nil {
		r.Log.Warn("the cluster was recovered, and some stores do not open. Solve that before the registers are confirmed", "left", len(p.left), "error", failure)
	}
	if err := r.replaceReports(ctx, name, &report); err != nil {
		return err
	}
	p.reported = &report
	if failure == nil {
		r.Log.Info("the cluster was recovered, and all stores have been checked against their registers", "stores", p.total, "waiting_for_confirmation", p.unchanged)
	}
	return nil
}

// openStoresLeft tries each store once, and returns the first failure. A failure can pass, for example when the approvers repeat a lost
// rotation.
func (r *Reopening) openStoresLeft(ctx context.Context) (first error) {
	var failed []string
	for _, store := range r.pass.left {
		opening, cancel := context.WithTimeout(ctx, openTimeout)
		err := r.Open(opening, store)
		cancel()
		switch {
		case err == nil:
		case isUnchanged(err):
			r.pass.unchanged++
		default:
			failed = append(failed, store)
			if first == nil {
				first = &storeError{store, err}
			}
		}
	}
	r.pass.left = failed
	return first
}

// withdrawAfterConfirmation removes the reports of this workload, including those of an earlier process.
func (r *Reopening) withdrawAfterConfirmation(ctx context.Context, epoch uint64) error {
	if epoch == 1 || r.policyKeys() == nil { // there are no reports
		return nil
	}
	name, err := r.Holder()
	if err != nil {
		return err
	}
	return r.replaceReports(ctx, name, nil)
}

// replaceReports removes the reports of a workload, and records next unless it is nil.
func (r *Reopening) replaceReports(ctx context.Context, workload string, next *Report) error {
	keys := r.policyKeys()
	if keys == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	earlier, err := keys.List(ctx, workloadkeys.Backup, reportsOf(workload))
	if err != nil {
		return ignoreError(workloadkeys.ErrNoHolds, err)
	}
	for _, held := range earlier {
		if err := keys.Hold(ctx, workloadkeys.Holder{Kind: workloadkeys.Backup, Name: held.Name}, 0); err != nil {
			return err
		}
	}
	if next == nil {
		return nil
	}
	live, err := keys.Refresh(ctx) // the recovery may have lost the newest version
	if err != nil {
		return err
	}
	return keys.Hold(ctx, workloadkeys.Holder{Kind: workloadkeys.Backup, Name: next.HolderName()}, live.Newest)
}

// PresentReceipt makes an open store compare itself with its register. It presents its newest receipt if the register is unconfirmed.
func PresentReceipt(ctx context.Context, m *persist.Map) error {
	if m.Shared() {
		return m.View(ctx, func(*persist.Tx) error { return nil })
	}
	return m.Confirm(ctx)
}

// isUnchanged reports whether a store was refused only because its register is unconfirmed. It will open after the confirmation.
func isUnchanged(err error) bool {
	var unchanged interface{ StoreIsUnchanged() bool }
	return errors.As(err, &unchanged) && unchanged.StoreIsUnchanged()
}

// IsNewer reports whether a persist.ErrRolledBack refuses a store that is newer than its register. Such a store must not be replaced, so no
// message may call it outdated.
func IsNewer(err error) bool {
	var refused interface{ StoreIsNewer() bool }
	return errors.As(err, &refused) && refused.StoreIsNewer()
}
