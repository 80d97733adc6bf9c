package clusterstatus

import (
	"context"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/api"
)

const (
	stuckTime  = 3 * time.Second // how long a lag is watched; a leader waits as long for its own disk
	stuckPolls = 30              // how often the leader is asked within stuckTime
)

// leaderQuery returns the leader's current list of members, or nil if the leader does not answer.
type leaderQuery func() []api.Member

// findStuck polls the leader about the members that lag, and marks those that make no progress.
func (c *View) findStuck(ctx context.Context, v *connect.View) {
	i := slices.IndexFunc(c.Members, isLeader)
	if i < 0 || len(c.laggingVoters()) == 0 {
		return
	}
	leader, err := v.Ask(v.Client.NodePolicy(), c.Members[i].APIAddr)
	if err != nil {
		c.markStuck(ctx, func() []api.Member { return nil })
		return
	}
	defer leader.Close()
	c.markStuck(ctx, func() []api.Member {
		ctx, cancel := context.WithTimeout(ctx, connect.LeaderPatience)
		defer cancel()
		reply, _ := leader.Cluster(ctx) // after an error the reply has no members
		return reply.Members
	})
}

// laggingVoters returns the lag of each voter that is behind but otherwise seems healthy, by its index in c.Members.
func (c *View) laggingVoters() map[int]uint64 {
	lags := map[int]uint64{}
	for i, m := range c.Members {
		isBehind := m.Lag != nil && *m.Lag > 0
		if m.Voter && c.Health[i].Counts() && isBehind { // Counts means that the member is working
			lags[i] = *m.Lag
		}
	}
	return lags
}

// markStuck marks the members whose lag never falls within stuckTime. This is how a hanging disk is detected: such a
// node still answers requests and follows its leader, and in an idle cluster it stays only a few entries behind. If the
// leader stops reporting a member's lag, markStuck sets that lag to unknown.
func (c *View) markStuck(ctx context.Context, ask leaderQuery) {
	lags := c.laggingVoters()
	for poll := 0; poll < stuckPolls && len(lags) > 0; poll++ {
		_ = pause.For(ctx, stuckTime/stuckPolls) // if ctx has ended, the query fails, which ends the loop
		now := ask()
		for i, before := range lags {
			at := slices.IndexFunc(now, func(m api.Member) bool { return m.ServerID == c.Members[i].ServerID })
			switch {
			case at < 0 || now[at].Lag == nil:
				c.Members[i].Lag = nil
				delete(lags, i)
			case *now[at].Lag < before:
				delete(lags, i)
			default:
				lags[i] = *now[at].Lag
			}
		}
	}
	for i := range lags {
		c.Health[i].Stuck = true
	}
}
