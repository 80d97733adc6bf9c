package kdsd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/prune"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

const (
	quorumTime = 5 * time.Second // for a quorum to confirm a read
	firstPrune = time.Minute     // after the node is ready
	pruneEvery = time.Hour
)

// runningNode is the node of the current start.
type runningNode struct {
	*node.Node
	config *Config
}

// managedNode implements manage.Daemon. Orders and uploads exist only at the door, which is closed while the node serves.
type managedNode struct{ door *doorServer }

func newManagement(d *doorServer, place *platform.Place) (*manage.Server, error) {
	m := managedNode{d}
	server, err := manage.NewServer(m, d.settings, place, d.log)
	if err == nil {
		server.Handle("GET "+manageapi.SnapshotPath, manageapi.Backup, m.getSnapshot)
		server.Handle("GET "+manageapi.FilesPath+"{name...}", manageapi.Backup, d.getFile)
	}
	return server, err
}

// Status implements manage.Daemon.
func (m managedNode) Status() manageapi.Status {
	s := m.door.current()
	if s.Kind = manageapi.KindNode; m.door.isClosed() {
		s.State = manageapi.Serving
	}
	if n := m.door.node.Load(); n != nil {
		pins, _ := n.Pins()
		s.Slot, s.ServerID, s.Cluster = n.config.Slot, api.ID(n.ServerID()), pins.ClusterID
	}
	return s
}

// Admin implements manage.Daemon.
func (m managedNode) Admin() http.Handler {
	if n := m.door.node.Load(); n != nil {
		return n.Inspector().Admin()
	}
	return nil
}

// Claimable implements manage.Daemon. A key node is claimed at its door.
func (managedNode) Claimable() bool { return false }

// getSnapshot also answers without a quorum, because operators need a copy most at that time.
func (m managedNode) getSnapshot(_ http.ResponseWriter, r *http.Request) (any, error) {
	n := m.door.node.Load()
	if n == nil || !m.door.isClosed() {
		return nil, errors.New("this node is not serving, so it has no running archive")
	}
	if n.config.Archive != archiveFile || n.config.Data != filepath.Join(string(m.door.folder), manageapi.DataDir) {
		return nil, errors.New("a snapshot needs 'archive: file' and 'data: data' in the node's configuration")
	}
	ctx, cancel := context.WithTimeout(r.Context(), quorumTime)
	defer cancel()
	_, err := n.Inspector().ReadMembers(ctx)
	snapshot := manageapi.Snapshot{ServerID: api.ID(n.ServerID()), Current: err == nil}
	for _, f := range n.Inspector().RecoveryFiles() {
		name, err := filepath.Rel(string(m.door.folder), f.Path)
		if err != nil {
			return nil, err
		}
		snapshot.Files = append(snapshot.Files, manageapi.Hashed{Name: filepath.ToSlash(name), Size: f.Size, SHA256: f.SHA256})
	}
	return snapshot, nil
}

// getFile lists the readable files, or sends one of them.
func (d *doorServer) getFile(w http.ResponseWriter, r *http.Request) (any, error) {
	name := r.PathValue("name")
	if name == "" {
		return d.folder.List()
	}
	if !manageapi.Readable.MatchString(name) {
		return nil, fmt.Errorf("the file %.100q cannot be downloaded from a node", name)
	}
	return nil, manage.ServeFile(w, r, d.folder, name)
}

// keepPruning deletes archives that no recovery can need, until ctx ends.
func (n *runningNode) keepPruning(ctx context.Context, folder manageapi.Folder, log *slog.Logger) {
	select {
	case <-n.Ready():
	case <-ctx.Done():
	}
	own := prune.Node{Data: n.config.Data, Copies: filepath.Join(string(folder), manageapi.CopiesDir), ReadMembers: n.Inspector().ReadMembers}
	if n.config.Fsync == fsyncRelaxed { // the running archives may lack their end on the disk
		own.Idle = 24 * time.Hour
	}
	for wait := firstPrune; n.config.Archive == archiveFile && pause.For(ctx, wait) == nil; wait = pruneEvery {
		if deleted, err := own.Prune(ctx); err != nil && ctx.Err() == nil {
			log.Warn("old archives were not pruned; the node tries again in an hour", "reason", err)
		} else if deleted > 0 {
			log.Info("pruned the archives of earlier boots", "archives", deleted)
		}
	}
}
