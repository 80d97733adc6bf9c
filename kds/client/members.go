package client

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/platform/addressbook"
	"github.com/claviger/claviger/kds/api"
)

const (
	memberPollInterval = 15 * time.Second
	memberPollDelay    = time.Second     // between a new node's first answer and the poll, so that a short command exits without polling
	firstPollTimeout   = 2 * time.Second // how long the first call waits for the members, if there is a MembersFile
	maxEarlyPolls      = 5               // repetitions of the first poll, enough to outlast an election
)

// memberPoller schedules the next request for the members. It does not start before the client's first answer.
type memberPoller struct {
	mu         sync.Mutex // guards all fields, and is held while the file is written
	timer      *time.Timer
	due        time.Time
	server     api.ID // the last verified node at the time of the last answer
	stopped    bool
	lastListed time.Time // when a reply to a workload's request last listed the members; see membersIn
	hasMembers bool      // a reply has named the members
	earlyPolls int
}

// nextDelay returns the time until the next poll. It is short at first if the members are still unknown, because a client with one
// endpoint cannot fail over until then. The caller holds mu.
func (p *memberPoller) nextDelay() time.Duration {
	if p.hasMembers || p.earlyPolls == maxEarlyPolls {
		return memberPollInterval
	}
	p.earlyPolls++
	return memberPollDelay
}

// schedulePoll runs poll after d, unless a poll is due earlier. The caller holds mu.
func (p *memberPoller) schedulePoll(d time.Duration, poll func()) {
	now := time.Now()
	dueEarlier := p.due.After(now) && p.due.Before(now.Add(d))
	switch {
	case p.stopped || dueEarlier:
		return
	case p.timer == nil:
		p.timer = time.AfterFunc(d, poll)
	default:
		p.timer.Reset(d)
	}
	p.due = now.Add(d)
}

// stop ends the polling. The file is not written after stop has returned.
func (p *memberPoller) stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stopped = true
	if p.timer != nil {
		p.timer.Stop()
	}
}

func (c *Client) addressBook() addressbook.Book {
	return addressbook.Book{File: c.cfg.MembersFile, ClusterID: c.cfg.ClusterID, Configured: c.cfg.Endpoints}
}

// loadMembers reads the members of the last run from the file.
func (c *Client) loadMembers() {
	if c.cfg.MembersFile != "" && !c.cfg.NoMembers {
		const unknownSlots = 0 // the file does not say how many nodes these addresses belong to
		c.endpoints.setMembers(c.addressBook().Load(), unknownSlots)
	}
}

// trackMembers runs after each successful call. From then on, the members' addresses are kept up to date.
func (c *Client) trackMembers(ctx context.Context, cl call) {
	if c.cfg.NoMembers {
		return
	}
	poller := &c.memberPoller
	server := c.Server()
	poller.mu.Lock()
	first := poller.timer == nil
	if first || poller.server != server {
		poller.server = server
		poller.schedulePoll(memberPollDelay, c.pollMembers)
	}
	poller.mu.Unlock()
	if cluster, ok := cl.reply.(*api.Cluster); ok {
		c.noteMembers(cluster)
	} else if listed := membersIn(cl.reply); listed != "" {
		addresses := strings.Split(listed, " ") // one for each slot, which is a node's stable name in the cluster
		c.storeMembers(addresses, len(addresses), time.Now())
	} else if first && c.cfg.MembersFile != "" { // ask now, because the process may end before the first poll
		ctx, cancel := context.WithTimeout(ctx, firstPollTimeout)
		defer cancel()
		_, _ = c.Cluster(ctx) // pollMembers tries again after a failure
	}
}

// membersIn returns the members' addresses, separated by spaces, if the reply is of a type that carries them. Workloads send these
// requests periodically, and a quorum has confirmed the replies.
func membersIn(reply any) string {
	switch r := reply.(type) {
	case *api.HoldReply:
		return r.Members
	case *api.VersionsReply:
		return r.Members
	}
	return ""
}

// pollMembers asks for the members unless a recent reply has named them, and schedules the next poll.
func (c *Client) pollMembers() {
	ctx, cancel := context.WithTimeout(c.ctx, c.cfg.AttemptTimeout)
	defer cancel()
	c.memberPoller.mu.Lock()
	lastListed := c.memberPoller.lastListed
	c.memberPoller.mu.Unlock()
	if time.Since(lastListed) >= memberPollInterval/2 {
		_, _ = c.Cluster(ctx) // after a failure the known addresses stay
	}
	if better := c.endpoints.dueForFailback(); len(better) > 0 {
		go c.failBackToFirstHealthy(better)
	}
	c.memberPoller.mu.Lock()
	defer c.memberPoller.mu.Unlock()
	c.memberPoller.schedulePoll(c.memberPoller.nextDelay(), c.pollMembers)
}

// noteMembers stores the addresses from a checked reply. It ignores a reply that names no leader, because that node may be cut
// off and have an old list.
func (c *Client) noteMembers(cluster *api.Cluster) {
	if !hasLeader(cluster) {
		return
	}
	var addresses []string
	slots := map[string]bool{} // a host chooses its address, so addresses do not count nodes
	for _, m := range cluster.Members {
		addresses = append(addresses, m.APIAddr)
		slots[m.Slot] = true
	}
	var notListed time.Time // only the replies of membersIn let the next poll skip its request
	c.storeMembers(addresses, len(slots), notListed)
}

func hasLeader(cluster *api.Cluster) bool {
	return !cluster.Ended && slices.ContainsFunc(cluster.Members, func(m api.Member) bool { return m.Leader })
}

// storeMembers makes the client use these addresses, and writes them to Config.MembersFile. slots is the number of nodes that
// they belong to. A recent listedAt lets the next poll skip its request.
func (c *Client) storeMembers(addresses []string, slots int, listedAt time.Time) {
	addresses = addressbook.Clean(addresses)
	if len(addresses) == 0 {
		return
	}
	c.memberPoller.mu.Lock()
	defer c.memberPoller.mu.Unlock()
	c.memberPoller.lastListed = listedAt
	c.memberPoller.hasMembers = true
	c.endpoints.setMembers(addresses, slots)
	if c.cfg.MembersFile != "" && !c.memberPoller.stopped {
		_ = c.addressBook().Save(addresses) // the next poll tries again
	}
}
