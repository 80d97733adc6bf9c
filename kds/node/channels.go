package node

import (
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/claviger/claviger/raftstore"
)

// raftChannels are the raft/1 channels of this node, in both directions. A peer is verified only when its channel opens, so
// each channel has a maximum age. At that age, the store opens a new channel, and both ends attest again.
type raftChannels struct {
	mu   sync.Mutex
	open map[raftstore.ServerID]map[*raftChannel]bool // guarded by mu
}

type raftChannel struct {
	net.Conn
	peer   raftstore.ServerID
	owner  *raftChannels
	expiry *time.Timer
}

func newChannels() *raftChannels {
	return &raftChannels{open: map[raftstore.ServerID]map[*raftChannel]bool{}}
}

// trackChannel records conn, and closes it at a random time in the last third of maxAge. The random time keeps the channels of
// a cluster from closing all at once.
func (cs *raftChannels) trackChannel(peer raftstore.ServerID, conn net.Conn, maxAge time.Duration) net.Conn {
	c := &raftChannel{Conn: conn, peer: peer, owner: cs}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.open[peer] == nil {
		cs.open[peer] = map[*raftChannel]bool{}
	}
	cs.open[peer][c] = true
	c.expiry = time.AfterFunc(maxAge-rand.N(maxAge/3+1), func() { c.Close() })
	return c
}

// Close closes the channel.
func (c *raftChannel) Close() error {
	c.owner.mu.Lock()
	delete(c.owner.open[c.peer], c)
	if len(c.owner.open[c.peer]) == 0 {
		delete(c.owner.open, c.peer)
	}
	c.owner.mu.Unlock()
	c.expiry.Stop()
	return c.Conn.Close()
}

func (cs *raftChannels) hasChannelTo(peer raftstore.ServerID) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return len(cs.open[peer]) > 0
}

// closeChannelsTo closes all channels to a peer, and returns their number.
func (cs *raftChannels) closeChannelsTo(peer raftstore.ServerID) int {
	cs.mu.Lock()
	var list []*raftChannel
	for c := range cs.open[peer] {
		list = append(list, c)
	}
	cs.mu.Unlock()
	for _, c := range list {
		c.Close()
	}
	return len(list)
}
