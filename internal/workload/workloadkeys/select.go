package workloadkeys

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/kds/api"
)

// maxHoldWrites bounds how often a hold is written while other workloads keep changing it. A name's hold is the cluster's entry that
// pins the name to a key version, and lists that version in the inventory.
const maxHoldWrites = 8

var errContended = errors.New("another workload changed the key's version concurrently: try again")

// View returns the name's hold as of the last request.
func (n *Name) View() *HoldView {
	r := &n.lastReply
	return &HoldView{
		Governed:    n.keys.Governed(),
		Version:     n.Version(),
		HandedOver:  n.HandedOver(),
		Stamp:       r.Stamp,
		Unconfirmed: r.Unconfirmed,
		Epoch:       r.Epoch,
		Live:        r.Live,
		First:       r.First,
		Unrecorded:  r.Unrecorded,
		Loss:        r.Loss,
	}
}

// Select calls Choose and acts on the result. It writes the hold if necessary, and updates the workload's record. The caller
// must have read that record before it looked up the Name. Select reports a refusal to the approvers. It can return a retired
// version, which Key then refuses.
func (w *Workload) Select(ctx context.Context, n *Name) (api.Version, error) {
	for range maxHoldWrites {
		v, action, err := Choose(w, n.View())
		candidates, ambiguous := errors.AsType[Candidates](err)
		switch {
		case n.Version().Counter == 0 && n.Waiting() != nil:
			return api.Version{}, n.Waiting()
		case errors.Is(err, ErrUnconfirmed):
			w.Record.Report(ctx, n)
			return api.Version{}, err
		case ambiguous:
			return api.Version{}, reportCandidates(ctx, n, candidates)
		case err != nil:
			return api.Version{}, reportRefusal(ctx, n, err, api.WantedConflict, v, w.Record.rootOf(v))
		case v.Generation != api.FirstGeneration && !w.NewestGeneration:
			return api.Version{}, fmt.Errorf("key %s belongs to a workload of 'claviger run': use another name", n.name)
		case action == UseHold:
			w.Follow(n.View())
			return v, nil
		}

		// Write the hold. The next round then checks the cluster's reply, because another workload may have written first.
		if action == CreateHold {
			_, _, err = n.Pin(ctx, v)
		} else { // RestoreHold
			err = n.requestHold(ctx, api.HoldRequest{Set: holdOf(v), Repeats: true})
		}
		if errors.Is(err, ErrNoVersion) {
			return api.Version{}, w.Record.reportMissing(ctx, n, v)
		}
		if err != nil {
			return api.Version{}, err
		}
	}
	return api.Version{}, errContended
}

// reportMissing reports to the approvers that the data needs version v, which the cluster does not have. It returns the refusal.
func (r *Record) reportMissing(ctx context.Context, n *Name, v api.Version) error {
	root := r.rootOf(v)
	cause := fmt.Errorf("%w: the data needs %s", ErrNoVersion, describeVersion(v, root))
	return reportRefusal(ctx, n, cause, api.WantedMissing, v, root)
}

// reportRefusal reports to the approvers that a workload needs version v, unless v is zero. It returns the given error, extended by
// advice on how to repair it. Without a policy there are no approvers, so it only returns that error.
func reportRefusal(ctx context.Context, n *Name, cause error, reason string, v api.Version, root api.ID) error {
	policy, governed := strings.CutPrefix(n.keys.constraint, "POLICY:")
	if !governed {
		return cause
	}
	if v.Counter > 0 {
		wanted := &api.Wanted{Reason: reason, Generation: v.Generation, Counter: v.Counter, Root: root}
		_ = n.requestHold(ctx, api.HoldRequest{Report: wanted}) // if the report fails, the next attempt repeats it
	}
	return fmt.Errorf("%w. Ask the approvers to run 'claviger repair %s'", cause, policy)
}

// reportCandidates reports to the approvers that the version of a name is ambiguous, and returns the refusal. Only the owner of
// the data can find out its version, or knows that the name is new. So the refusal suggests no command that would pick a version.
func reportCandidates(ctx context.Context, n *Name, c Candidates) error {
	policy, governed := strings.CutPrefix(n.keys.constraint, "POLICY:")
	if !governed {
		return fmt.Errorf("%w. %s", c, findVersionAdvice)
	}
	_ = n.requestHold(ctx, api.HoldRequest{Report: c.Report()}) // if the report fails, the next attempt repeats it
	return fmt.Errorf(
		"%w. %s. If the name is new, ask the approvers to run 'claviger repair %s --key KEY', and to choose the newest version with --move. "+
			"Their --all-started then ends this refusal for other new names",
		c, findVersionAdvice, policy)
}

const findVersionAdvice = "If data is encrypted with this key, try each version on a copy, as docs/reference/key-versions.md describes"

// Report informs the approvers if the record needs a different version than the name's hold has. They see the report before
// they confirm the holds.
func (r *Record) Report(ctx context.Context, n *Name) {
	if r.Version == n.Version() {
		return
	}
	// A name without a hold needs no report if it is certain to get the record's version anyway.
	first, ambiguityErr := FirstVersion(&Workload{NewestGeneration: true}, n.View())
	if n.Version().Counter == 0 && r.Version == first && ambiguityErr == nil {
		return
	}
	_ = reportRefusal(ctx, n, ErrConflict, api.WantedConflict, r.Version, r.rootOf(r.Version))
}

// Dispute marks both the hold and the record as disputed, because restored data needs a different counter than the name has.
// Select then refuses until the name is next moved. Either mark is enough for that, because the host can delete the record, and
// a recovery can lose the hold.
func (r *Record) Dispute(ctx context.Context, n *Name, counter uint64) error {
	r.Follow(n.View())
	r.Conflict = counter
	v := api.Version{Generation: api.FirstGeneration, Counter: counter}
	wanted := &api.Wanted{Reason: api.WantedConflict, Generation: v.Generation, Counter: counter, Root: r.rootOf(v)}
	return n.requestHold(ctx, api.HoldRequest{Dispute: true, Report: wanted})
}

// SelectForWriting is like Select, for a caller that encrypts with the newest version and names it in each ciphertext. Such a
// caller decrypts with every version from the name's version to the newest. SelectForWriting returns the oldest of these
// counters, and the hold lists them in the inventory. If the name's version is already retired, the hold moves to the oldest
// live version.
func SelectForWriting(ctx context.Context, n *Name, first uint64) (uint64, error) {
	w := &Workload{First: first, InCiphertext: true}
	oldest, err := w.Select(ctx, n)
	if err != nil {
		return oldest.Counter, err
	}
	live := n.lastReply.Live
	if n.lastReply.Hold.Counter > live.Retired {
		return oldest.Counter, nil
	}

	// The name's version is retired, so move the hold to the oldest live version, which FirstOfApp returns if no counter is proposed.
	// A conflict is not an error here. It means that another writer has already moved the hold.
	oldest = FirstOfApp(live, 0)
	err = n.requestHold(ctx, api.HoldRequest{Set: holdOf(oldest), If: new(n.lastReply.Hold)})
	return oldest.Counter, err
}

// ForReading reports whether the caller may decrypt a ciphertext with the given counter. Call it for a counter that the name's
// hold is not known to cover. If the cluster was ever recovered, the hold may have been lost. So ForReading then also protects the
// version from retirement.
func (k *Keys) ForReading(ctx context.Context, name string, counter uint64) (allowed bool, _ error) {
	n, err := k.Name(ctx, name)
	if err != nil {
		return false, err
	}
	h := n.View()
	v := api.Version{Generation: api.FirstGeneration, Counter: counter}
	recovered := h.Live.Generation > api.FirstGeneration

	switch {
	case counter > h.Live.Counter:
		if recovered {
			_ = reportRefusal(ctx, n, ErrNoVersion, api.WantedMissing, v, api.ID{})
		}
		return false, nil
	case counter < h.Version.Counter:
		// The hold is a lower bound, because a revoked build could forge data of an older version. But a recovery may have lost a
		// lower hold, and a move that a repair repeats ignores what was written since the loss. So the approvers decide, unless
		// somebody has chosen the hold since the last recovery.
		movedInThisEpoch := h.Stamp.Moved && h.Stamp.Revision.Epoch == h.Epoch
		if recovered && !movedInThisEpoch {
			_ = reportRefusal(ctx, n, ErrConflict, api.WantedConflict, v, api.ID{})
		}
		return false, nil
	case !recovered || counter <= h.Live.Disabled: // a disabled version needs no hold, because the cluster records the request for it
		return true, nil
	}
	err = n.Need(ctx, v)
	return err == nil, err
}
