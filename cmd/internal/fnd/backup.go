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
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/kds/api"
)

// enableBackups creates the backup endpoint of the admin listener, for clients that can read the data directory. If that
// fails, the host still serves: the disk may be full, and its data can still be read.
func (f *frontend) enableBackups(dataDir string, admin net.Addr, cluster api.ID) {
	endpoint, err := backup.NewDoor(dataDir, admin, func(ctx context.Context, _ *backup.Request, to io.Writer) error {
		s := f.service.Load()
		if s == nil {
			return fmt.Errorf("this function host is not ready: %w", f.checkReady(ctx))
		}
		return s.writeBackup(ctx, dataDir, cluster, to)
	})
	if err != nil {
		f.log.Warn("'claviger backup create' does not work until this function host starts again", "error", err)
		return
	}
	f.backups = endpoint
}

// HandlerWithBackups is like Handler, for a Service without an admin listener. It adds the backup endpoint, for clients that
// can read the data directory. The given address is where the handler is served.
func (s *Service) HandlerWithBackups(p *Params, addr net.Addr) (http.Handler, error) {
	endpoint, err := backup.NewDoor(p.Data, addr, func(ctx context.Context, _ *backup.Request, to io.Writer) error {
		return s.writeBackup(ctx, p.Data, p.Platform.Cluster.ClusterID, to)
	})
	if err != nil {
		return nil, err
	}
	return endpoint.With(s.Handler()), nil
}

// withBackups adds the backup endpoint to the admin handler, if enableBackups has succeeded.
func (f *frontend) withBackups(admin http.Handler) http.Handler {
	if f.backups == nil {
		return admin
	}
	return f.backups.With(admin)
}

// awaitRestoreAcceptance waits until the backup that was restored here has been accepted. It returns at once if there is no
// restored backup that needs acceptance.
func (s *Service) awaitRestoreAcceptance(ctx context.Context, p *Params) error {
	// Describe this process to package backup. A function host has no app name.
	home := stores.Home(s.client, p.Platform.Cluster.ClusterID, "", s.Constraint)
	if s.constraints.needsHandover() {
		home.Constraints = append(home.Constraints, s.constraints.build)
	}
	if s.table != nil {
		return backup.AwaitTable(ctx, s.table, home, p.Waiting)
	}
	return backup.Await(ctx, p.Data, home, p.Waiting)
}

// writeBackup writes a backup of all projects.
func (s *Service) writeBackup(ctx context.Context, dataDir string, cluster api.ID, to io.Writer) error {
	manifest := backup.Manifest{Cluster: cluster, Constraint: s.Constraint}
	return stores.WriteBackup(ctx, to, manifest, s.keys, s.log, func(w *backup.Writer) error {
		if err := s.host.Backup(ctx, w); err != nil {
			return err
		}
		raw, err := durable.Read(filepath.Join(dataDir, runtimeFile), maxRuntimeFile)
		if errors.Is(err, fs.ErrNotExist) || s.table != nil { // hosts with a database name their runtime in the configuration
			return nil
		}
		w.Files = append(w.Files, backup.File{Name: runtimeFile, Content: raw})
		return err
	})
}

const maxRuntimeFile = 8 << 10 // bytes
