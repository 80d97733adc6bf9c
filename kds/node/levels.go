package node

import (
	"context"
	"slices"

	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

// raiseLevelAndCommitRoots raises the feature level by one if every member's build knows the next level. It then commits
// the ids of the root secrets, if the level needs them.
func (r *reconciler) raiseLevelAndCommitRoots(ctx context.Context) error {
	if err := r.configLock.lock(ctx); err != nil {
		return err
	}
	defer r.configLock.unlock()
	view := r.replica.view()
	members := r.replica.members()
	if next := r.levelDue(view, members); next != 0 && len(r.removalsDue(view, members)) == 0 {
		if _, err := r.replica.propose(ctx, &state.RaiseLevel{Epoch: view.Epoch, Level: next}); err != nil {
			return err
		}
		r.log.Info("raised the feature level", "level", next)
	}
	if err := r.replica.commitRoots(ctx); err != nil {
		return err
	}
	r.wakeup.notify() // a server may have to leave
	return nil
}

// levelDue returns the level to raise the state to, or 0. It returns 0 while a process that a restart of its node has
// superseded is still a voter. That process may run an older build, which would halt at the new level. And it may hold the
// last copy of the root secrets.
func (r *reconciler) levelDue(view state.View, members []raftstore.Member) uint64 {
	if slices.ContainsFunc(members, func(m raftstore.Member) bool { return m.Voter && slotStatusOf(view, m.ID) == wasSuperseded }) {
		return 0
	}
	return nextLevel(view, r.replica.level)
}

// nextLevel returns the state's level plus 1 if this build and every member's build support that level. Otherwise it
// returns 0. Members that are offline count too, because they return with the same build and would halt. A cluster at level
// 1 cannot be raised.
func nextLevel(view state.View, ownLevel uint64) uint64 {
	next := view.Level + 1
	if view.Ended || view.Level < 2 || next > ownLevel || len(view.Members) == 0 {
		return 0
	}
	for _, m := range view.Members {
		if m.Level < next {
			return 0
		}
	}
	return next
}
