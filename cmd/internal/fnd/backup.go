package fnd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"path/filepath"

	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/kds/api"
)

// offerBackups lets whoever can read the data directory take backups over the admin listener. Without it the host serves all the same: the disk may
// be full, and its data can still be read.
func (f *frontend) offerBackups(data string, admin net.Addr, cluster api.ID) {
	door, err := backup.NewDoor(data, admin, func(ctx context.Context, _ *backup.Request, to io.Writer) error {
		s := f.open.Load()
		if s == nil {
			return fmt.Errorf("this function host is not ready: %w", f.ready(ctx))
		}
		return s.backup(ctx, data, cluster, to)
	})
	if err != nil {
		f.log.Warn("'claviger backup create' does not work until this function host starts again", "error", err)
		return
	}
	f.door = door
}

// HandlerWithBackups returns the API, which also gives backups to whoever can read the data directory: for a Service without an admin listener. At
// is where the API is served.
func (s *Service) HandlerWithBackups(p *Params, at net.Addr) (http.Handler, error) {
	door, err := backup.NewDoor(p.Data, at, func(ctx context.Context, _ *backup.Request, to io.Writer) error {
		return s.backup(ctx, p.Data, p.Platform.Cluster.ClusterID, to)
	})
	if err != nil {
		return nil, err
	}
	return door.With(s.Handler()), nil
}

// withBackups adds what offerBackups has made.
func (f *frontend) withBackups(admin http.Handler) http.Handler {
	if f.door == nil {
		return admin
	}
	return f.door.With(admin)
}

// awaitAcceptance returns when people have accepted the backup that was restored here, if there is one that they have to accept.
func (s *Service) awaitAcceptance(ctx context.Context, p *Params) error {
	home := stores.Home(s.client, p.Platform.Cluster.ClusterID, "", s.Constraint)
	if s.bound.hands() {
		home.Constraints = append(home.Constraints, s.bound.build)
	}
	if s.table != nil {
		return backup.AwaitTable(ctx, s.table, home, p.Waiting)
	}
	return backup.Await(ctx, p.Data, home, p.Waiting)
}

// backup writes a backup of all projects.
func (s *Service) backup(ctx context.Context, data string, cluster api.ID, to io.Writer) error {
	return stores.WriteBackup(ctx, to, backup.Manifest{Cluster: cluster, Constraint: s.Constraint}, s.keys, s.log, func(w *backup.Writer) error {
		if err := s.host.Backup(ctx, w); err != nil {
			return err
		}
		raw, err := durable.Read(filepath.Join(data, runtimeFile), maxRuntimeFile)
		if errors.Is(err, fs.ErrNotExist) || s.table != nil { // hosts of a database name their runtime in the configuration
			return nil
		}
		w.Files = append(w.Files, backup.File{Name: runtimeFile, Content: raw})
		return err
	})
}

const maxRuntimeFile = 8 << 10 // bytes
