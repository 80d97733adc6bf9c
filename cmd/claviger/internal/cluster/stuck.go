package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/api"
)

const (
	stuckTime  = 3 * time.Second // for as long as a leader waits for its own disk
	stuckLooks = 30              // within that time
)

// askLeader returns the members as the leader sees them now; none if it does not answer.
type askLeader func() []api.Member

// findStuck asks the leader again about the members that lag.
func (c *View) findStuck(ctx context.Context, v *connect.View) {
	i := slices.IndexFunc(c.Members, leads)
	if i < 0 || len(c.lagging()) == 0 {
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
		reply, _ := leader.Cluster(ctx) // an error names nobody
		return reply.Members
	})
}

// lagging returns the lag of each voter that is behind and seems well, by its place among the members.
func (c *View) lagging() map[int]uint64 {
	lags := map[int]uint64{}
	for i, m := range c.Members {
		if m.Voter && c.Health[i].Counts() && m.Lag != nil && *m.Lag > 0 {
			lags[i] = *m.Lag
		}
	}
	return lags
}

// markStuck marks the members whose lag never falls. A node whose disk hangs answers everybody and follows its leader, and a quiet cluster
// leaves it only a few entries behind. Where the leader stops telling a lag, it is unknown.
func (c *View) markStuck(ctx context.Context, ask askLeader) {
	lags := c.lagging()
	for look := 0; look < stuckLooks && len(lags) > 0; look++ {
		_ = pause.For(ctx, stuckTime/stuckLooks) // the next step notices the end of ctx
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
