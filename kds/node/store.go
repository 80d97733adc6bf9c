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

// anywhere shows the store to the service, on any member: the leader decides
// over the raft channel, and this member answers from its own machine. Only
// where the leader is known and cannot be reached from here is the client sent on.
type anywhere struct {
	store *raftstore.Store
	fence *fence
}

var _ kds.Store = anywhere{}

// Submit commits entry through the leader and returns the result of Apply here.
func (r anywhere) Submit(ctx context.Context, entry []byte) (uint64, any, error) {
	if r.diskHangs() {
		return 0, nil, r.say(errAskElsewhere)
	}
	index, result, err := r.store.Submit(ctx, entry)
	return index, result, r.say(err)
}

// Read waits for what was committed before the call, which the leader proves.
func (r anywhere) Read(ctx context.Context) error {
	if r.diskHangs() {
		return r.say(errAskElsewhere)
	}
	return r.say(r.store.Read(ctx))
}

// diskHangs looks twice. After a pause of the whole machine, a healthy write looks late for a moment.
func (r anywhere) diskHangs() bool {
	if !r.store.DiskHangs() {
		return false
	}
	time.Sleep(secondLook)
	return r.store.DiskHangs()
}

const secondLook = 200 * time.Millisecond

// errAskElsewhere answers at once while the disk hangs. This node applies no entry then, so a request would only wait for its timeout.
var errAskElsewhere = api.NewProblem(api.CodeNoQuorum, "the disk of this node does not answer, and nothing was released; ask another node")

// say tells clients of a node that was stopped for a recovery where to go, and
// nothing else, whatever came of what they asked.
func (r anywhere) say(err error) error {
	if r.fence.up() {
		return r.fence.problem()
	}
	return translate(err)
}

func translate(err error) error {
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

// replicationOf is what the configuration says of voters and leader.
func replicationOf(store *raftstore.Store) kds.Peers {
	var p kds.Peers
	if id, _, ok := store.Leader(); ok {
		p.Leader = api.ID(id)
	}
	p.Last = store.CommitIndex()
	if store.IsLeader() {
		p.Progress = map[api.ID]uint64{}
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
