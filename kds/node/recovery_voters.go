package node

import (
	"maps"
	"math"
	"slices"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/recovery"
	"github.com/claviger/claviger/raftstore"
)

// LastVoters returns the voters of the last Raft configuration in the newest history, sorted. It is empty if no history
// can be used.
//
// A report lists them only if they differ from the latest server of each slot, because commands up to release 0.12.0
// refuse an unknown field. Nodes up to that release never list them, so for their reports the result is an estimate.
func (r *RecoveryReport) LastVoters() []api.ID {
	newest := r.Archive(r.Newest)
	if len(r.Voters) > 0 || newest == nil {
		return r.Voters
	}
	latest := map[string]api.ID{}
	for _, s := range r.Servers {
		if s.Epoch != newest.Epoch || s.Slot == recovery.NoSlot {
			continue
		}
		other, found := latest[s.Slot]
		if !found || r.rankBoot(s.ServerID, newest) > r.rankBoot(other, newest) {
			latest[s.Slot] = s.ServerID
		}
	}
	return slices.SortedFunc(maps.Values(latest), compareServerIDs)
}

// rankBoot orders the servers of one slot by age. A server without a history may be later than all others, except for
// one that has the newest entry.
func (r *RecoveryReport) rankBoot(server api.ID, newest *ArchiveReport) uint64 {
	a := r.Archive(server)
	switch {
	case a == nil:
		return math.MaxUint64 - 1
	case a.Epoch == newest.Epoch && a.Term == newest.Term && a.Index == newest.Index:
		return math.MaxUint64
	}
	return a.Incarnation
}

// setVoters makes LastVoters return the voters of a configuration. The report must have its archives and servers.
func (r *RecoveryReport) setVoters(configuration []raftstore.Member) {
	var voters []api.ID
	for _, m := range configuration {
		if m.Voter {
			voters = append(voters, api.ID(m.ID))
		}
	}
	slices.SortFunc(voters, compareServerIDs)
	if !slices.Equal(voters, r.LastVoters()) {
		r.Voters = voters
	}
}

func compareServerIDs(a, b api.ID) int { return slices.Compare(a[:], b[:]) }
