package fnd

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"path/filepath"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/platform"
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
	if p.Shared.Store != "" {
		return nil
	}
	home := s.home(p)
	if s.bound.hands() {
		home.Constraints = append(home.Constraints, s.bound.build)
	}
	return backup.Await(ctx, p.Data, home, p.Waiting)
}

// awaitDatabase is awaitAcceptance for a backup that was restored into the database.
func (s *Service) awaitDatabase(ctx context.Context, p *Params) error {
	if s.table == nil {
		return nil
	}
	return backup.AwaitTable(ctx, s.table, s.home(p), p.Waiting)
}

func (s *Service) home(p *Params) *backup.Home {
	return &backup.Home{
		Cluster: p.Platform.Cluster.ClusterID, Constraints: []string{s.Constraint},
		Register: func(constraint, name string) (persist.Register, error) { return s.client.Register(constraint, name) },
	}
}

// backup writes a backup of all projects.
func (s *Service) backup(ctx context.Context, data string, cluster api.ID, to io.Writer) error {
	w := backup.NewWriter(to, backup.Manifest{Cluster: cluster, Constraint: s.Constraint})
	seed, err := (&platform.Keys{Cluster: s.client, Constraint: s.Constraint, Counter: 1}).Key(ctx, w.KeyName(), backup.KeyPurpose)
	if err != nil {
		return fmt.Errorf("getting the key that signs backups: %w", err)
	}
	defer seed.Destroy()
	if err := s.host.Backup(ctx, w); err != nil {
		return err
	}
	raw, err := durable.Read(filepath.Join(data, runtimeFile), maxRuntimeFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err == nil && s.table == nil { // hosts of a database name their runtime in the configuration
		w.Files = append(w.Files, backup.File{Name: runtimeFile, Content: raw})
	}
	if err := w.Close(ed25519.NewKeyFromSeed(seed.Reveal())); err != nil {
		return err
	}
	stores, _ := w.Size()
	s.log.Info("a backup was made", "stores", stores, "left_out", len(w.Left))
	return nil
}

const maxRuntimeFile = 8 << 10 // bytes
