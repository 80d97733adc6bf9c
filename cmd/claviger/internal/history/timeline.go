package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Applied is a statement that is, or once was, part of a policy's history.
type Applied struct {
	govern.Event // By has only keys that were allowed to sign
	Text         string
	Signatures   [][]byte

	// Time is not signed, and is zero if no journal has recorded the outcome itself. The statement's neighbours then give the
	// bounds, which otherwise equal it.
	Time, NotBefore, NotAfter time.Time

	Parent *Applied         // nil for the creation, and if no journal has the predecessor
	Before *govern.Document // in force when it was signed; nil if that is unknown

	Lost bool // a recovery has undone it
	// Unproven means that only a journal and a quorum's signatures speak for it. The cluster's hashes do not lead to it, and a
	// repair would not repeat it without asking.
	Unproven bool
}

// CheckJournal returns an error for the first entry about p that cannot be as a command has written it.
func CheckJournal(p *api.Policy, entries []journal.Entry) error {
	appliedAt := map[string]time.Time{}
	for _, step := range p.Steps {
		appliedAt[step.Statement] = step.Time
	}
	for _, e := range entries {
		if e.Policy != p.ID || e.Statement == "" {
			continue
		}
		v, err := verifyEntry(e)
		if err != nil {
			return err
		}
		if v.Cluster != p.ClusterID || cmp.Or(v.Policy, v.id) != p.ID {
			return errNoStatement(e)
		}
		at, isStored := appliedAt[e.Statement]
		mayBeRepeated := v.Kind == govern.Create
		if isStored && e.Done && !e.Copied && !mayBeRepeated && !at.Equal(e.Time) {
			return fmt.Errorf("%s was edited: the cluster has another time for its statement", e.Origin)
		}
	}
	return nil
}

// CompareTimes returns an error for the first statement of p to which two entries give different times. Commands record the
// cluster's time, so one of the two was edited.
func CompareTimes(p *api.Policy, entries []journal.Entry) error {
	first := map[string]journal.Entry{}
	for _, e := range entries {
		mayBeRepeated := govern.Hash([]byte(e.Statement)) == p.ID // the creation
		if e.Policy != p.ID || e.Statement == "" || !e.Done || e.Copied || e.Time.IsZero() || mayBeRepeated {
			continue
		}
		other, found := first[e.Statement]
		if !found {
			first[e.Statement] = e
		} else if !other.Time.Equal(e.Time) {
			return fmt.Errorf("%s has another time for its statement than %s, so one of them was edited", e.Origin, other.Origin)
		}
	}
	return nil
}

// Timeline returns the statements that were applied, in the order of their epochs and positions. After a loss they form a tree.
// Proposals, and statements that may or may not have reached their threshold, are left out.
func (h *History) Timeline() (timeline []*Applied) {
	stored := map[api.ID]api.PolicyStep{}
	for _, step := range h.Policy.Steps {
		stored[govern.Hash([]byte(step.Statement))] = step
	}
	byRecord := map[*record]*Applied{}
	all := h.sortedRecords()
	for _, r := range all {
		a := &Applied{Text: r.entry.Statement, Parent: byRecord[r.parent]}
		if r.entry.Done && !r.entry.Time.IsZero() {
			a.Time = r.entry.Time.UTC()
		}
		a.Event = govern.Event{Statement: r.Statement, Hash: r.id, Number: r.position()}
		if a.Parent != nil {
			a.Before = cmp.Or(a.Parent.Document, a.Parent.Before)
		}
		if !r.inCluster && r.Kind != govern.Create {
			isOvertaken := slices.ContainsFunc(all, func(other *record) bool { return h.overtakes(other, r) })
			isClaimed := (r.selected || r.trimmed) && a.Before != nil && h.wasApplied(r, a.Before)
			if !isClaimed || isOvertaken {
				continue
			}
			a.Lost = r.selected
			a.Unproven = !r.certain
		}
		a.setSigners(r, stored[r.id])
		byRecord[r] = a
		timeline = append(timeline, a)
	}
	markAbandonedBranches(timeline)
	boundTimes(timeline)
	return timeline
}

func boundTimes(timeline []*Applied) {
	var previous, next time.Time
	for _, a := range timeline {
		previous = cmp.Or(a.Time, previous)
		a.NotBefore = previous
	}
	for _, a := range slices.Backward(timeline) {
		next = cmp.Or(a.Time, next)
		a.NotAfter = next
	}
}

// setSigners prefers the cluster's signatures. Anybody can add one to a journal, so of those only the approvers' count.
func (a *Applied) setSigners(r *record, stored api.PolicyStep) {
	a.Signatures = stored.Signatures
	if approving := cmp.Or(a.Before, a.Document); a.Signatures == nil && approving != nil {
		approvals := r.approvalsBy(&approving.Approvers)
		for _, wire := range slices.Sorted(maps.Keys(approvals)) {
			a.Signatures = append(a.Signatures, approvals[wire])
		}
	}
	for _, wire := range slices.Sorted(maps.Keys(r.signatures)) {
		key, err := govern.ParseWire([]byte(wire))
		// The cluster's signatures were merged last, so they are the ones in r.
		counts := slices.ContainsFunc(a.Signatures, func(s []byte) bool { return slices.Equal(s, r.signatures[wire]) })
		if err == nil && counts {
			a.By = append(a.By, key)
		}
	}
}

// markAbandonedBranches finds the losses in a part of the history that the cluster has dropped: a later epoch has continued
// from an earlier statement.
func markAbandonedBranches(timeline []*Applied) {
	lastSuccessor := map[*Applied]*Applied{}
	for _, a := range timeline {
		lastSuccessor[a.Parent] = a
	}
	for _, a := range timeline {
		if a.Unproven && (a.Parent.Lost || lastSuccessor[a.Parent].Epoch > a.Epoch) {
			a.Lost = true
		}
	}
}
