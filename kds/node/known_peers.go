package node

import (
	"context"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/internal/platform/addressbook"
	"github.com/claviger/claviger/kds/api"
)

func (c *Config) peerBook(clusterID api.ID) addressbook.Book {
	return addressbook.Book{File: filepath.Join(c.DataDir, addressbook.PeersFile), ClusterID: clusterID, Configured: c.Join}
}

// rememberPeers stores the addresses of the other members in the data directory, until ctx ends. The next start of the node
// needs them if all nodes in Config.Join have been replaced.
func (n *Node) rememberPeers(ctx context.Context) {
	s := n.replica.store.Load()
	book := n.cfg.peerBook(n.replica.view().ClusterID)
	for {
		changed := s.MembersChanged()
		members, _ := s.Members()
		var others []string
		for _, m := range members {
			if m.ID != n.replica.id {
				others = append(others, m.Address)
			}
		}
		if len(others) > 0 {
			if err := book.Save(others); err != nil {
				n.log.Warn("could not save the peers' addresses; the next start will know only those in join", "reason", err)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// joinAddresses returns Config.Join, and then the peers that an earlier run has stored. The addresses need no trust,
// because the joiner verifies each member's evidence.
func (j *joiner) joinAddresses() []string {
	stored := j.cfg.peerBook(j.cfg.ClusterID).Load()
	known := slices.DeleteFunc(stored, func(addr string) bool { return slices.Contains(j.cfg.Join, addr) })
	return slices.Concat(j.cfg.Join, known)
}

// isStalePeer reports whether addr is known only from an earlier run, and err shows that no member has answered there. Such an
// error must not hide the answers of the configured addresses.
func (j *joiner) isStalePeer(addr string, err error) bool {
	return !slices.Contains(j.cfg.Join, addr) && !memberAnswered(err)
}
