package node

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

// replica is this boot's part in the cluster: the state as it is known here and,
// once it is a member, its store, its statement and the secrets.
type replica struct {
	id      raftstore.ServerID
	level   uint64 // highest feature level of this build
	machine *state.Machine
	store   atomic.Pointer[raftstore.Store] // nil before this boot is a member
	member  atomic.Pointer[membership]      // set before store
	secrets *kds.Secrets                    // set once, before member
}

// isLeader reports whether this boot believes to lead. It proves nothing.
func (s *replica) isLeader() bool {
	store := s.store.Load()
	return store != nil && store.IsLeader()
}

// members is the committed configuration; there is none before this boot is a member.
func (s *replica) members() []raftstore.Member {
	store := s.store.Load()
	if store == nil {
		return nil
	}
	members, _ := store.Members()
	return members
}

// counts reports whether a server is in the configuration.
func (s *replica) counts(id raftstore.ServerID) bool { return contains(s.members(), id) }

func contains(members []raftstore.Member, id raftstore.ServerID) bool {
	return slices.ContainsFunc(members, func(m raftstore.Member) bool { return m.ID == id })
}

// votes reports whether this boot is a voter.
func (s *replica) votes() bool {
	return isVoter(s.members(), s.id)
}

// stopped is closed when the store has ended; nil before this boot is a member.
func (s *replica) stopped() <-chan struct{} {
	if store := s.store.Load(); store != nil {
		return store.Done()
	}
	return nil
}

func (s *replica) view() state.View { return s.machine.View() }

// propose commits an entry and turns a rejection into an error.
func (s *replica) propose(ctx context.Context, e state.Entry) (any, error) {
	raw, err := state.Encode(e)
	if err != nil {
		return nil, err
	}
	_, result, err := s.store.Load().Propose(ctx, raw)
	if err != nil {
		return nil, err
	}
	if err, ok := result.(error); ok {
		return nil, err
	}
	return result, nil
}

// awaitLeadership waits until this node can commit: a store of one voter elects itself.
func (s *replica) awaitLeadership(ctx context.Context) error {
	store := s.store.Load()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		if err := store.SafeRead(ctx); err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-store.Done():
			return store.Err()
		case <-tick.C:
		}
	}
}

// commitRoots puts the ids of the roots into the state, where the level has them
// and they are not there yet: at the beginning of an epoch, and when a cluster that
// was founded below that level has been raised to it.
func (s *replica) commitRoots(ctx context.Context) error {
	view := s.view()
	if !rootsDue(view) {
		return nil
	}
	_, err := s.propose(ctx, &state.CommitRoots{Epoch: view.Epoch, IDs: s.secrets.GenerationIDs()})
	return err
}

// rootsDue reports whether the state lacks the id of a root.
func rootsDue(view state.View) bool {
	return !view.Ended && view.Level >= state.LevelRoots && uint64(len(view.GenerationIDs)) < view.Generation
}

// admitEntry admits a boot, and says what that was decided under.
func (s *replica) admitEntry(judged *evidence.Assessment, policyVersion uint64, req joinRequest, incarnation uint64, id [32]byte) *state.Admit {
	key, version := judged.Collateral() // of the machine below a VM on Azure
	claims := judged.Verified().Claims()
	return &state.Admit{Epoch: s.member.Load().Epoch, NodePolicy: policyVersion, CollateralKey: key, CollateralVersion: version,
		Slot: req.Slot, Incarnation: incarnation, ServerID: id, PlatformID: claims.Platform.ID(),
		RaftAddr: req.RaftAddr, APIAddr: req.APIAddr,
		Level: req.Level, TEE: string(claims.TEE), Measurement: state.MeasurementAt(s.view().Level, judged.Measurement()), TCBStatus: judged.TCBStatus()}
}
