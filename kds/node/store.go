package node

import (
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

// forwardingStore lets the service run on any member. The member forwards entries to the leader over the raft channel, and
// answers from its own state machine. A client is redirected only if the leader is known, but cannot be reached from here.
type forwardingStore struct {
	store *raftstore.Store
	fence *recoveryFence
	disk  *dataDisk
}

var _ kds.Store = forwardingStore{}

// Submit commits entry through the leader and returns the result of Apply here.
func (r forwardingStore) Submit(ctx context.Context, entry []byte) (uint64, any, error) {
	if r.disk.refusesEntry(entry) {
		return 0, nil, r.errorForClient(errNoSpace)
	}
	if r.diskHangs() {
		return 0, nil, r.errorForClient(errDiskUnresponsive)
	}
	index, result, err := r.store.Submit(ctx, entry)
	return index, result, r.errorForClient(err)
}

// Read waits until this node has applied all entries that were committed before the call. The leader confirms the commit
// index.
func (r forwardingStore) Read(ctx context.Context) error {
	if r.diskHangs() {
		return r.errorForClient(errDiskUnresponsive)
	}
	return r.errorForClient(r.store.Read(ctx))
}

// diskHangs reports whether a write to the archive is stalled. It checks twice, because after a pause of the whole machine, a
// healthy write looks late for a moment.
func (r forwardingStore) diskHangs() bool {
	if !r.store.DiskHangs() {
		return false
	}
	time.Sleep(diskRecheckPause)
	return r.store.DiskHangs()
}

const diskRecheckPause = 200 * time.Millisecond

// errDiskUnresponsive is returned at once while the disk hangs. This node applies no entry then, so a request would only wait
// for its timeout.
var errDiskUnresponsive = api.NewProblem(api.CodeNoQuorum, "the disk of this node does not answer, and nothing was released; ask another node")

// errorForClient replaces every outcome, even a success, once the node is stopped for a recovery. The client then learns
// only that it must ask a node of the new epoch.
func (r forwardingStore) errorForClient(err error) error {
	if r.fence.isRaised() {
		return r.fence.problemForClients()
	}
	return translateStoreError(err)
}

func translateStoreError(err error) error {
	if e, ok := errors.AsType[*raftstore.NotLeaderError](err); ok {
		return &kds.NotLeaderError{Leader: api.ID(e.Leader)}
	}
	if errors.Is(err, raftstore.ErrHalted) {
		return errors.Join(state.ErrHalted, err)
	}
	if errors.Is(err, raftstore.ErrBusy) {
		return errors.Join(kds.ErrBusy, err)
	}
	if errors.Is(err, raftstore.ErrOutcomeUnknown) {
		return errors.Join(kds.ErrOutcomeUnknown, err)
	}
	if errors.Is(err, raftstore.ErrNoQuorum) || errors.Is(err, raftstore.ErrStopped) {
		return errors.Join(kds.ErrNoQuorum, err)
	}
	return err
}

// replicationOf returns the leader, the voters and their progress.
func replicationOf(store *raftstore.Store) kds.Peers {
	var p kds.Peers
	if id, _, ok := store.Leader(); ok {
		p.Leader = api.ID(id)
	}
	p.Last = store.CommitIndex()
	if store.IsLeader() {
		p.Progress = map[api.ID]uint64{} // only the leader reports progress
	}
	for id, index := range store.Progress() {
		if p.Progress != nil {
			p.Progress[api.ID(id)] = index
		}
	}
	members, _ := store.Members()
	for _, m := range members {
		if m.Voter {
			p.Voters = append(p.Voters, api.ID(m.ID))
		}
	}
	return p
}
