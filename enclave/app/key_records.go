package app

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// withRecord calls use with a key name and its record, and then stores the record. The Name is nil if the key belongs to this build alone.
// If another caller has changed the record meanwhile, use runs again.
func (k *appKeys) withRecord(ctx context.Context, name, purpose string, use func(*workloadkeys.Name, *workloadkeys.Workload) error) error {
	for {
		w, err := k.records.read(ctx, name)
		if err != nil {
			return err
		}
		n, err := k.lookUpName(ctx, name, purpose)
		if err != nil {
			return err
		}
		before := w.Record
		if err := use(n, w); err != nil {
			return fmt.Errorf("app: key %s: %w", strings.TrimPrefix(name, keyPrefix), k.app.addAdmissionHint(ctx, k.app.Policy, err))
		}
		if w.Record.Equal(&before) {
			return nil
		}
		if err := k.records.swap(ctx, name, before, w.Record); !errors.Is(err, errRecordChanged) {
			return err
		}
	}
}

// selectVersion returns the key version of a name. A new name gets its version here.
func (k *appKeys) selectVersion(ctx context.Context, name string, n *workloadkeys.Name, w *workloadkeys.Workload) (uint64, error) {
	if n == nil || !n.Recorded() { // the cluster has no holds; releases up to 0.7.0 also used version 1
		return 1, nil
	}
	before, held := w.Record, n.Version().Counter
	v, err := w.Select(ctx, n)
	if now := n.Version().Counter; now != held {
		if failed := k.history.recordMove(ctx, name, held, now); !errors.Is(failed, persist.ErrUnconfirmed) {
			err = errors.Join(err, failed)
		}
	}
	// People may be about to accept a copy. Its record must then still say which version the copy needs.
	if before.Version.Counter > 0 && k.history.awaitsAcceptance() {
		w.Record = before
	}
	return v.Counter, err
}

// syncRecords compares all records with the holds, including those of names that the app does not ask for now. So the records have the
// names and moves of earlier releases, lost holds are restored, and approvers see each conflict.
func (k *appKeys) syncRecords(ctx context.Context) error {
	a := k.app
	if !a.policyKeys.Governed() || k.history.awaitsAcceptance() {
		return nil
	}
	m, err := k.records.open(ctx, false)
	if err != nil || (m == nil && !k.records.appHasMaps()) {
		return err
	}
	before, err := readRecords(ctx, m)
	if err != nil {
		return err
	}
	holds, policy, err := k.viewHolds(ctx)
	if err != nil || (m == nil && len(holds) == 0) {
		return err
	}
	next := map[string]workloadkeys.Record{}
	for name, hold := range holds {
		w := workloadkeys.Workload{Record: before[name], Authentic: true}
		if _, action, refusal := workloadkeys.Choose(&w, hold); refusal == nil && action == workloadkeys.UseHold {
			w.Follow(hold)
			next[name] = w.Record
		}
	}
	for name, r := range before {
		if _, follows := next[name]; follows || name == completeSince || (holds[name] != nil && holds[name].Version == r.Version && r.Conflict == 0) {
			continue
		}
		if _, _, err := a.KeyVersions(ctx, strings.TrimPrefix(name, keyPrefix)); err != nil {
			a.Log.Warn("the app cannot get one of its keys", "reason", err)
		}
	}
	if _, complete := before[completeSince]; !complete && !policy.Unconfirmed {
		next[completeSince] = workloadkeys.Record{Version: api.Version{Generation: policy.Live.Generation}}
	}
	if m, err = k.records.open(ctx, true); m == nil {
		return err
	}
	return replaceRecords(ctx, m, before, next)
}

// viewHolds returns the holds of the names of App.Key, and what the cluster says about a name without a hold.
func (k *appKeys) viewHolds(ctx context.Context) (holds map[string]*workloadkeys.HoldView, policy *workloadkeys.HoldView, _ error) {
	unused, err := k.app.policyKeys.Name(ctx, k.app.keyName(completeSince))
	if err != nil {
		return nil, nil, err
	}
	listed, err := k.listHolds(ctx)
	holds = map[string]*workloadkeys.HoldView{}
	for _, h := range listed {
		view := unused.View()
		view.Version, view.Stamp, view.HandedOver = api.Version{Generation: h.Generation, Counter: h.Counter}, h.Stamp, h.HandedOver
		if h.HandedOver {
			view.Version = inFirstGeneration(1)
		}
		if strings.HasPrefix(h.Name, keyPrefix) {
			holds[h.Name] = view
		}
	}
	return holds, unused.View(), err
}

// syncOrWarn calls syncRecords. A failure does not stop the app, because App.Key compares the record of its name again.
func (k *appKeys) syncOrWarn(ctx context.Context) {
	if err := k.syncRecords(ctx); err != nil && !errors.Is(err, workloadkeys.ErrNoHolds) && ctx.Err() == nil {
		k.app.Log.Warn("the key records could not be checked against the cluster", "error", err)
	}
}
