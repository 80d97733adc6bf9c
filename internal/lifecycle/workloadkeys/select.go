package workloadkeys

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/kds/api"
)

// maxHoldWrites bounds how often a hold is written while other workloads keep changing it.
const maxHoldWrites = 8

var errContended = errors.New("another workload changed the key's version concurrently: try again")

// View returns the name's hold as of the last request.
func (n *Name) View() *HoldView {
	r := &n.lastReply
	return &HoldView{Governed: n.keys.Governed(), Version: n.Version(), HandedOver: n.HandedOver(), Stamp: r.Stamp, Unconfirmed: r.Unconfirmed, Epoch: r.Epoch, Live: r.Live, First: r.First, Loss: r.Loss}
}

// Select carries out Choose. It writes the hold if necessary, and updates the workload's record, which must have been read before
// the Name. It reports a refusal to the approvers. Select can return a retired version, which Key then refuses.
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
		case !n.Recorded():
			return v, nil
		case action == UseHold:
			w.Follow(n.View())
			return v, nil
		case action == CreateHold:
			_, _, err = n.Pin(ctx, v)
		default:
			err = n.requestHold(ctx, api.HoldRequest{Set: holdOf(v), Repeats: true})
		}
		if root := w.Record.rootOf(v); errors.Is(err, ErrNoVersion) {
			err = reportRefusal(ctx, n, fmt.Errorf("%w: the data needs %s", ErrNoVersion, describe(v, root)), api.WantedMissing, v, root)
		}
		if err != nil {
			return api.Version{}, err
		}
	}
	return api.Version{}, errContended
}

// reportRefusal tells the approvers which version a workload needs, if that is known. It returns the cause with the remedy.
func reportRefusal(ctx context.Context, n *Name, cause error, reason string, v api.Version, root api.ID) error {
	policy, governed := strings.CutPrefix(n.keys.constraint, "POLICY:")
	if !governed {
		return cause
	}
	if v.Counter > 0 { // if the report fails, the next attempt repeats it
		_ = n.requestHold(ctx, api.HoldRequest{Report: &api.Wanted{Reason: reason, Generation: v.Generation, Counter: v.Counter, Root: root}})
	}
	return fmt.Errorf("%w. Ask the approvers to run 'claviger repair %s'", cause, policy)
}

// reportCandidates tells the approvers that the version of a name is ambiguous, and returns the refusal. Only the owner of the data
// can tell which version it has, or that the name is new. So the refusal has no command that would decide this.
func reportCandidates(ctx context.Context, n *Name, c Candidates) error {
	policy, governed := strings.CutPrefix(n.keys.constraint, "POLICY:")
	if !governed {
		return fmt.Errorf("%w. %s", c, findVersionAdvice)
	}
	_ = n.requestHold(ctx, api.HoldRequest{Report: c.Report()}) // if the report fails, the next attempt repeats it
	return fmt.Errorf("%w. %s. If the name is new, ask the approvers to run 'claviger repair %s', and to finish with its step --all-started", c, findVersionAdvice, policy)
}

const findVersionAdvice = "If data is encrypted with this key, try each version on a copy, as docs/reference/key-versions.md describes"

// Report tells the approvers if a record needs another version than the hold has. They see that before they confirm the holds.
func (r *Record) Report(ctx context.Context, n *Name) {
	if first, ambiguous := FirstVersion(&Workload{NewestGeneration: true}, n.View()); r.Version != n.Version() && (n.Version().Counter > 0 || r.Version != first || ambiguous != nil) {
		_ = reportRefusal(ctx, n, ErrConflict, api.WantedConflict, r.Version, r.rootOf(r.Version))
	}
}

// Dispute marks the hold and the record, because restored data needs another counter than the name has. Select then refuses until
// the next move. Either mark is enough, because the host can delete the record, and a recovery can lose the hold.
func (r *Record) Dispute(ctx context.Context, n *Name, counter uint64) error {
	r.Follow(n.View())
	r.Conflict = counter
	v := api.Version{Generation: api.FirstGeneration, Counter: counter}
	return n.requestHold(ctx, api.HoldRequest{Dispute: true, Report: &api.Wanted{Reason: api.WantedConflict, Generation: v.Generation, Counter: counter, Root: r.rootOf(v)}})
}

// SelectForWriting is like Select, for a caller that writes with the newest version and names it in each ciphertext. Such a caller reads
// all versions from the name's version to the newest. The hold protects these versions from retirement. If the name's version is
// already retired, the hold moves to the oldest live version.
func SelectForWriting(ctx context.Context, n *Name, first uint64) (uint64, error) {
	oldest, err := (&Workload{First: first, InCiphertext: true}).Select(ctx, n)
	if live := n.lastReply.Live; err == nil && n.Recorded() && n.lastReply.Hold.Counter <= live.Retired {
		oldest = FirstOfApp(live, 0)
		err = n.requestHold(ctx, api.HoldRequest{Set: holdOf(oldest), If: new(n.lastReply.Hold)}) // a conflict means that another writer has already moved the hold
	}
	return oldest.Counter, err
}

// ForReading is for a ciphertext whose version the name's hold does not cover. It reports whether the caller may decrypt it. After a
// recovery the hold may be lost, so ForReading also protects that version from retirement.
func (k *Keys) ForReading(ctx context.Context, name string, counter uint64) (allowed bool, _ error) {
	n, err := k.Name(ctx, name)
	if err != nil {
		return false, err
	}
	h, v := n.View(), api.Version{Generation: api.FirstGeneration, Counter: counter}
	switch recovered := h.Live.Generation > api.FirstGeneration; {
	case counter > h.Live.Counter:
		if recovered {
			_ = reportRefusal(ctx, n, ErrNoVersion, api.WantedMissing, v, api.ID{})
		}
		return false, nil
	// The hold is a lower bound, because a revoked build could forge data of an older version. But if the name got it by its first use
	// after a recovery, an older hold may be lost. The approvers then decide.
	case counter < h.Version.Counter:
		if !n.lastReply.Hold.Kept && !h.Stamp.Moved && h.Stamp.Revision.Epoch > 1 {
			_ = reportRefusal(ctx, n, ErrConflict, api.WantedConflict, v, api.ID{})
		}
		return false, nil
	case !recovered || counter <= h.Live.Disabled: // the cluster records the request for a disabled key
		return true, nil
	}
	err = n.Need(ctx, v)
	return err == nil, err
}
