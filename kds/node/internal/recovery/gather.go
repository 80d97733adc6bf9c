package recovery

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/kds/api"
)

// refreshProofs reads receipts and final checkpoints again, because files may have come or gone.
func (r *recovery) refreshProofs() error {
	current, err := readProofs(r.Receipts, r.Finals, r.IdentityKey, r.ClusterID)
	if err != nil {
		return err
	}
	if err := current.mergeEarlierProofs(r.proofs); err != nil {
		return err
	}
	r.proofs = current
	return nil
}

// gatherHistories collects the current histories (logs of old servers) from survivors, which are old servers that still
// run, and from the archives on disk. The log in a live server's memory replaces its archive, because the archive cannot
// have more entries.
func (r *recovery) gatherHistories(ctx context.Context) {
	r.openArchives(ctx)
	r.distrustExpelledSurvivors()
	r.histories = nil
	for _, s := range r.survivors.List {
		if s.History != nil {
			r.histories = append(r.histories, s.History)
		}
	}
	for _, h := range r.archives {
		if h.Problem == "" && r.survivors.byServerID(h.Server) != nil {
			shadow := *h // a copy, so that the entry in r.archives stays usable
			shadow.markUnusable(errors.New("its server is running, and this report uses its in-memory state"))
			h = &shadow
		}
		r.histories = append(r.histories, h)
	}
	if h := r.roots.hiddenEpoch(r.histories); h != nil {
		r.histories = append(r.histories, h)
	}
	if len(r.Survivors) > 0 {
		r.newest = compareHistories(r.histories)
	} else if r.newest == nil { // without survivors there are only archives, which do not change, so one comparison is enough
		r.newest = compareHistories(r.histories)
		for _, h := range r.histories {
			h.log = nil // free the memory while the operators read the report
		}
	}
}

// distrustExpelledSurvivors marks the history of a survivor as unusable if the operators have expelled (revoked) its code. The code
// counts as expelled if any history has a newer signed policy that refuses it. The recovery then trusts neither the server's log nor
// its confirmation that it has stopped.
//
// The code stays expelled even if a later epoch does not have that policy, because expelled code had the keys to forge such an epoch.
// If a recovery has really discarded the epoch with that policy, the operators can omit its archives.
func (r *recovery) distrustExpelledSurvivors() {
	learnNodePolicy := func(h *History) {
		if h == nil || h.Problem != "" {
			return
		}
		signed := h.Outcome.Machine.View().NodePolicySigned
		if p, err := api.ParseNodePolicy(r.manifest, r.ClusterID, signed); err == nil {
			r.Node.Learn(p, signed) // adopts the policy if it is the newest so far
		}
	}
	// Use the archives' policies only if this enclave has the root secrets. Without this condition, a policy could expel the
	// survivor that holds the only copy of those secrets.
	if r.openedWithRoots {
		for _, h := range r.archives {
			learnNodePolicy(h)
		}
	}
	for _, s := range r.survivors.List {
		learnNodePolicy(s.History)
	}
	p := r.Node.Policy()
	for _, s := range r.survivors.List {
		if !s.hasUsableHistory() {
			continue
		}
		if err := nodepolicy.Check(p.Constraints, nodepolicy.CodeOnly(), s.verified, r.Node.Now()); errors.Is(err, nodepolicy.ErrCode) {
			s.History.markUnusable(fmt.Errorf(
				"the operators have revoked its code in version %d of the node policy, of epoch %d, which another history shows; "+
					"if a recovery has left that epoch behind, start again and do not name its archives: %w",
				p.Version, p.Epoch, err))
		}
	}
}
