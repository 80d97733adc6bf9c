package node

import (
	"context"
	"net/http"
	"path/filepath"
	"slices"
	"sync/atomic"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore/archive/file"
)

// Inspector is a read-only view of a node, for a management API in the same process. It is safe for concurrent use.
type Inspector struct {
	replica  *replica
	admin    http.Handler
	archive  *atomic.Pointer[file.Archive]
	keyFiles *atomic.Pointer[[]file.Written]
	refusal  *atomic.Pointer[error]
}

// Inspector returns the node's read-only view.
func (n *Node) Inspector() *Inspector { return n.inspector }

// Admin returns the handler of the admin listener.
func (i *Inspector) Admin() http.Handler { return i.admin }

// RecoveryFiles lists what this run of the node has written for a recovery: its wrapped roots (the root secrets, encrypted
// to the recovery key), the shares of a renewed recovery key, and its archive unless Config.Archive is set. The hashes come
// from memory. While the recovery key is being renewed, it lists no wrapped roots, because the new operators could not open
// them.
func (i *Inspector) RecoveryFiles() (files []file.Written) {
	sequence, _, _ := i.replica.machine.Shares() // of the statement that renewed the recovery key; 0 if it was never renewed
	isNewShare := func(f file.Written) bool { return filepath.Base(filepath.Dir(f.Path)) == SharesDir(sequence) }
	written := i.keyFiles.Load()
	if written != nil && (sequence == 0 || slices.ContainsFunc(*written, isNewShare)) {
		files = append(files, *written...)
	}
	if archive := i.archive.Load(); archive != nil {
		files = append(files, archive.Files()...)
	}
	return files
}

// ReadMembers returns the members and voters after a quorum has confirmed that this node is up to date.
// It fills only Epoch, Ended, Voters, and each member's Slot, ServerID and Voter.
func (i *Inspector) ReadMembers(ctx context.Context) (api.Cluster, error) {
	store := i.replica.store.Load()
	if store == nil {
		return api.Cluster{}, ErrNotReady
	}
	if err := store.Read(ctx); err != nil {
		return api.Cluster{}, err
	}
	view := i.replica.view()
	c := api.Cluster{Epoch: view.Epoch, Ended: view.Ended, Voters: replicationOf(store).Voters}
	for _, m := range view.Members {
		c.Members = append(c.Members, api.Member{Slot: m.Slot, ServerID: m.ServerID, Voter: slices.Contains(c.Voters, m.ServerID)})
	}
	return c, nil
}

// Applied returns the index of the last entry that the node has applied. Its archive has that entry.
func (i *Inspector) Applied() uint64 { return i.replica.machine.Applied() }

// LastRefusal returns why the node's last unsuccessful attempt to join has failed, or nil if none has.
func (i *Inspector) LastRefusal() error {
	if why := i.refusal.Load(); why != nil {
		return *why
	}
	return nil
}
