package kds

import (
	"context"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// lockForLongList takes a lock if a statement comes with a long list of states for rollback registers to accept. So a node
// processes only one such list at a time. Otherwise each copy of a request would write the whole list to the log.
//
// Any client can make the node take this lock. So while the caller has the lock, it must check the statement's signatures before
// it waits for other nodes.
func (s *Service) lockForLongList(ctx context.Context, states []byte) (unlock func(), err error) {
	if len(states) <= api.MaxStates {
		return func() {}, nil
	}
	select {
	case s.longListLock <- struct{}{}:
		return func() { <-s.longListLock }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// commitParts commits all entries of a plan from state.Machine.Plan except the last one. These entries carry the parts of a long
// list. It returns the last entry, which is the statement itself.
func (s *Service) commitParts(ctx context.Context, plan []state.Entry) (state.Entry, error) {
	for _, part := range plan[:len(plan)-1] {
		if _, err := state.Commit[state.PartKept](ctx, s.store.Submit, part); err != nil {
			return nil, err
		}
	}
	return plan[len(plan)-1], nil
}
