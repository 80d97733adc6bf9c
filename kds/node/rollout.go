package node

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

// rolloutRetry is the time until the same members are checked again. Their code stays the same, but newer collateral can
// change the verdict.
const rolloutRetry = time.Minute

// rollout completes an update of the nodes, while this node is the leader. It puts the pending node policy in force when all members
// satisfy it.
type rollout struct {
	replica *replica
	judge   *evidence.Judge
	checks  *memberChecks
	prover  *prover
	tune    *tuning
	log     *slog.Logger

	refused   state.FinishRollout // the members and the policy of the last failed check
	refusedAt time.Time
}

func (r *rollout) run(ctx context.Context) {
	tick := time.NewTicker(r.tune.reconcileEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if err := r.finishIfAllSatisfy(ctx); err != nil && ctx.Err() == nil {
			r.log.Info("the pending node policy is not in force yet", "reason", err)
		}
	}
}

// finishIfAllSatisfy puts the pending node policy in force if all members satisfy it. That revokes the old build. Apply refuses the
// entry if a member or the policy has changed meanwhile.
func (r *rollout) finishIfAllSatisfy(ctx context.Context) error {
	view := r.replica.view()
	if view.NextNodePolicy == nil || view.Ended {
		return nil
	}
	if !r.replica.isLeader() || !votersMatchSlots(view, r.replica.members()) {
		return nil
	}
	entry := state.FinishRollout{Epoch: view.Epoch, NodePolicy: view.NodePolicy}
	for _, m := range view.Members {
		entry.Checked = append(entry.Checked, m.ServerID)
	}
	sameAsRefused := entry.NodePolicy == r.refused.NodePolicy && slices.Equal(entry.Checked, r.refused.Checked)
	if sameAsRefused && time.Since(r.refusedAt) < rolloutRetry {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, reconcileTimeout)
	defer cancel()
	others := r.checks.checksOfOthers()
	for _, m := range view.Members {
		check, known := others[m.ServerID]
		if !known && m.ServerID != r.replica.id { // no channel to it yet
			return nil
		}
		if err := r.checkMember(ctx, m.ServerID, check.evidence, view.NextNodePolicy); err != nil {
			r.refused = entry
			r.refusedAt = time.Now()
			r.log.Info("a member does not satisfy the pending node policy yet", "member", m.Slot, "reason", err)
			return nil
		}
	}
	_, err := r.replica.propose(ctx, &entry)
	return err
}

// votersMatchSlots reports whether the Raft voters are exactly the members in the state, which has one for each slot (node
// name). While they differ, a replaced process may still hold the last copy of the root secrets.
func votersMatchSlots(view state.View, members []raftstore.Member) bool {
	hasNoVote := func(m state.Member) bool { return !isVoter(members, m.ServerID) }
	return len(members) == len(view.Members) && !slices.ContainsFunc(view.Members, hasNoVote)
}

// checkMember checks a member's last evidence against the constraints. For this node, it uses the node's current evidence.
func (r *rollout) checkMember(ctx context.Context, id raftstore.ServerID, ev ratls.Evidence, constraints []string) (err error) {
	if id == r.replica.id {
		ev, err = r.prover.boot.Evidence(ctx)
		if err != nil {
			return err
		}
	}
	a, err := r.judge.AssessMember(ctx, ev.Quote, ev.Collateral, evidence.ForMembers)
	if err != nil {
		return err
	}
	return nodepolicy.Check(constraints, nodepolicy.CodeOnly(), a.Verified(), a.Now())
}
