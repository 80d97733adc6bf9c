package app

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/clusterfile"
	"github.com/claviger/claviger/internal/httpserver"
)

// offerBackups lets whoever can read the data folder take backups, over the web host or, without one, over an address of this machine alone. Ended
// waits for that one after ctx.
func (a *App) offerBackups(ctx context.Context, handler http.Handler) (with http.Handler, ended func(), err error) {
	listener, ended := a.listener, func() {}
	if listener == nil {
		if listener, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			return nil, nil, err
		}
	}
	door, err := backup.NewDoor(a.data, listener.Addr(), a.backup)
	if err != nil && a.listener == nil {
		err = errors.Join(err, listener.Close())
	}
	if err != nil {
		return nil, nil, err
	}
	if a.listener == nil {
		done := make(chan struct{})
		go func() {
			defer close(done)
			_ = httpserver.Server{Handler: door, Log: a.Log, Quiet: true}.Serve(ctx, listener) // backups fail without it, and nothing else does
		}()
		ended = func() { <-done }
	}
	return door.With(handler), ended, nil
}

// sayAgain is the time between two lines of the log that say the same.
const sayAgain = time.Minute

// awaitAcceptance returns when people have accepted the backup that was restored here, if there is one that they have to accept.
func (a *App) awaitAcceptance(ctx context.Context) error {
	file, err := clusterfile.Parse(a.cfg.Cluster)
	if err != nil {
		return err
	}
	own, err := a.place.Constraint(ctx) // maps of this very build move to the policy when they are opened
	if err != nil {
		return err
	}
	home := backup.Home{App: a.cfg.Name, Cluster: file.ClusterID, Constraints: []string{a.Policy}}
	if own != a.Policy {
		home.Constraints = append(home.Constraints, own)
	}
	home.Register = func(constraint, name string) (persist.Register, error) { return a.keys(constraint).Register(name) }
	var said time.Time
	waiting := func(err error) {
		if time.Since(said) >= sayAgain {
			said = time.Now()
			a.Log.Warn("waiting for people, or for the cluster", "reason", err)
		}
	}
	if err := backup.Await(ctx, a.data, &home, waiting); err != nil || a.table == nil {
		return err
	}
	return backup.AwaitTable(ctx, a.table, &home, waiting)
}

// backup writes a backup of all maps. Those whose files are there are opened for it, which moves them if the app has a database.
func (a *App) backup(ctx context.Context, asked *backup.Request, to io.Writer) error {
	file, err := clusterfile.Parse(a.cfg.Cluster)
	if err != nil {
		return err
	}
	w := backup.NewWriter(to, backup.Manifest{App: a.cfg.Name, Cluster: file.ClusterID, Constraint: a.Policy})
	seed, err := a.keys(a.Policy).Key(ctx, w.KeyName(), backup.KeyPurpose)
	if err != nil {
		return fmt.Errorf("app: the key that signs backups: %w", a.admission(ctx, a.Policy, err))
	}
	defer seed.Destroy()
	if err := w.Fits(len(asked.Stores)); err != nil {
		return err
	}
	for _, stored := range asked.Stores {
		name, ok := a.mapIn(stored)
		if there, err := persist.Exists(persist.Dir(a.data), stored); !ok || !there && err == nil { // else opening would make one
			continue
		}
		if err := a.touch(ctx, name); err != nil {
			w.LeaveOut(stored, err)
		}
	}
	copyMaps := a.backupFiles
	if a.table != nil {
		copyMaps = a.backupTable
	}
	if err := copyMaps(ctx, w); err != nil {
		return err
	}
	if err := w.Close(ed25519.NewKeyFromSeed(seed.Reveal())); err != nil {
		return err
	}
	stores, _ := w.Size()
	a.Log.Info("a backup was made", "maps", stores, "left_out", len(w.Left))
	return nil
}

// backupFiles copies the open maps.
func (a *App) backupFiles(ctx context.Context, w *backup.Writer) error {
	mo, err := a.group.Moment()
	if err != nil {
		return err
	}
	defer mo.End()
	w.Moment = mo.Time
	a.mu.Lock()
	names := slices.Sorted(maps.Keys(a.stores))
	a.mu.Unlock()
	for _, name := range names {
		stored := a.fileOf(name)
		if !mo.Has(stored) {
			continue
		}
		if _, err := w.Store(ctx, mo, persist.Dir(a.data), stored, w.RegisterPrefix()+name); err != nil {
			return err
		}
	}
	if len(w.Stores)+len(w.Left) == 0 {
		return errors.New("the app has no data")
	}
	return nil
}

// backupTable copies the maps in the database, also those that only other instances have open.
func (a *App) backupTable(ctx context.Context, w *backup.Writer) error {
	own, err := a.place.Constraint(ctx)
	if err != nil {
		return err
	}
	registerOf := func(stored string) string {
		name, _ := a.mapIn(stored)
		return a.registerOf(name)
	}
	t := backup.Table{RegisterOf: registerOf}
	t.Table, t.Expected = a.table, func(*persist.Tx) ([]string, error) { return a.knownMaps(), nil }
	t.Owns = func(stored string) bool {
		_, ok := a.mapIn(stored)
		return ok
	}
	t.Register = func(stored string) (persist.Register, error) {
		if a.cfg.NoFreshnessUnsafe {
			return nil, nil
		}
		return a.keys(a.Policy).Register(registerOf(stored))
	}
	t.Key = func(ctx context.Context, stored string) (secret.Key, error) {
		if name, _ := a.mapIn(stored); own != a.Policy {
			_ = a.touch(ctx, name) // a map of this very build moves to the policy. If it does not, the copy says so
		}
		return a.keys(a.Policy).Key(ctx, registerOf(stored), "aes-256")
	}
	// The app "shop" shares the database with "shop-admin". A map of its own has a register that was used.
	t.Foreign = func(s persist.CopiedStore) bool {
		if a.cfg.NoFreshnessUnsafe || !errors.Is(s.Err, persist.ErrWrongKey) {
			return false
		}
		return a.unused(ctx, a.Policy, registerOf(s.Name)) && a.unused(ctx, own, registerOf(s.Name))
	}
	_, err = w.Table(ctx, &t)
	return err
}

// unused reports whether a register is known to hold nothing.
func (a *App) unused(ctx context.Context, constraint, register string) bool {
	r, err := a.keys(constraint).Register(register)
	if err != nil {
		return false
	}
	n, _, err := r.Read(ctx)
	return err == nil && n == 0
}

// knownMaps names the stores that the database cannot hide from this instance: those that it has open, and the app's own, whose register tells.
func (a *App) knownMaps() (stored []string) {
	if !a.cfg.NoFreshnessUnsafe {
		stored = append(stored, a.fileOf(""))
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for name, s := range a.stores {
		if s.m != nil {
			stored = append(stored, a.fileOf(name))
		}
	}
	return stored
}

// touch opens a map, if it is closed. The app does not have it itself by that.
func (a *App) touch(ctx context.Context, name string) error {
	s, done, err := a.store(ctx, name)
	if err != nil {
		return err
	}
	defer done()
	_, err = a.mapOf(ctx, s, name)
	return err
}

// fileOf is what the files of a map are called.
func (a *App) fileOf(name string) string {
	if name == "" {
		return a.cfg.Name
	}
	return a.cfg.Name + "-" + name
}

// mapIn returns the map whose files have a name.
func (a *App) mapIn(stored string) (name string, ok bool) {
	if stored == a.cfg.Name {
		return "", true
	}
	name, ok = strings.CutPrefix(stored, a.cfg.Name+"-")
	return name, ok && validName(name)
}
