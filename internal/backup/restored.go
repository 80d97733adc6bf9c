package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
)

// ListName is the file in which a restore leaves the backup's manifest, next to the restored stores. A process that
// finds it in its data directory waits until the rollback registers hold the states that the manifest lists, and then
// removes it. No store is therefore modified before the registers' signers, who approve rollbacks, have accepted all of
// them.
const ListName = "backup.json"

// IsRestoredName reports whether a restore can create a file of this name.
func IsRestoredName(name string) bool {
	if name == ListName || fileNamePattern.MatchString(name) {
		return true
	}
	store, extension, _ := strings.Cut(name, ".")
	// The data of a store is in two files, with the extensions "a" and "b".
	return storeNamePattern.MatchString(store) && (extension == "a" || extension == "b")
}

// Unfinished is the content of the file ListName until all stores have been restored.
const Unfinished = "restoring\n"

// ErrUnfinished means that a restore is still running or was interrupted.
var ErrUnfinished = errors.New("a restore is in progress or was interrupted. If it was interrupted, delete the partial data and restore the backup again")

// ErrNotAccepted means that a restored backup is older than its rollback registers, and that signers have not accepted
// it yet.
var ErrNotAccepted = errors.New("the data is from a backup, and some of it has changed since")

// AcceptCommand returns the command with which signers accept the backup. file is the backup or its manifest.
func (m *Manifest) AcceptCommand(file string) string {
	if id, isPolicy := strings.CutPrefix(m.Constraint, policyPrefix); isPolicy {
		return "claviger policy registers " + id + " --accept-all " + remedy.Path(file)
	}
	return "claviger cluster registers --accept-all " + remedy.Path(file)
}

// pollInterval is how often a process checks whether its restored backup has been accepted.
const pollInterval = 2 * time.Second

// Home describes the app or function host that starts on restored data.
type Home struct {
	App         string // as in Manifest
	Cluster     api.ID
	Constraints []string // the constraints whose data the process can open

	// Register returns the rollback register with the given name.
	Register func(constraint, name string) (persist.Register, error)
}

// checkBelongsHere rejects a backup of another app, cluster or constraint. The process would wait for it forever, or would
// start on a directory with no data that it can use.
func (h *Home) checkBelongsHere(m *Manifest) error {
	here := Manifest{App: h.App}
	switch {
	case m.App != h.App:
		return fmt.Errorf("the backup is of %s, and this is %s", m.What(), here.What())
	case m.Cluster != h.Cluster:
		return fmt.Errorf("the backup belongs to cluster %s, and this is cluster %s", m.Cluster, h.Cluster)
	case !slices.Contains(h.Constraints, m.Constraint):
		return fmt.Errorf("the backup belongs to %s, and not to %s, which runs here", m.Constraint, strings.Join(h.Constraints, " or "))
	}
	return nil
}

// Await blocks while the data directory dir holds a restored backup that signers have not accepted. It returns at once
// if there is no restored backup.
//
// After each unsuccessful check, it calls onWait with the reason. If onWait is nil, Await returns that reason as an
// error instead of blocking.
func Await(ctx context.Context, dir string, h *Home, onWait func(error)) error {
	name := filepath.Join(dir, ListName)
	raw, err := durable.Read(name, MaxManifest)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if string(raw) == Unfinished {
		return fmt.Errorf("%s: %w", name, ErrUnfinished)
	}
	m, err := ParseManifest(raw)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if err := h.checkBelongsHere(m); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}

	pending := m.Stores
	err = poll(ctx, onWait, func() error {
		unaccepted, err := h.unacceptedStores(ctx, m, pending)
		if err != nil {
			return err
		}
		if len(unaccepted) == 0 {
			return nil
		}
		pending = unaccepted
		return fmt.Errorf(
			"%w: %d of %d stores. If no newer data exists, accept the backup with one signed statement: %s. If you remove %s instead, only the unchanged stores open",
			ErrNotAccepted, len(pending), len(m.Stores), m.AcceptCommand(name), name)
	})
	if err != nil {
		return err
	}
	return durable.Remove(name)
}

// poll calls attempt until it succeeds or ctx ends, and reports each error to onWait. If onWait is nil, it makes only one
// attempt.
func poll(ctx context.Context, onWait func(error), attempt func() error) error {
	for {
		err := attempt()
		if err == nil || onWait == nil {
			return err
		}
		onWait(err)
		select {
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// unacceptedStores returns those of the stores whose rollback register holds a different state than the backup.
func (h *Home) unacceptedStores(ctx context.Context, m *Manifest, stores []Store) (unaccepted []Store, err error) {
	for _, s := range stores {
		if s.Register == "" {
			continue
		}
		r, err := h.Register(m.Constraint, s.Register)
		if err != nil {
			return nil, err
		}
		_, digest, err := r.Read(ctx)
		if errors.Is(err, persist.ErrUnconfirmed) || errors.Is(err, persist.ErrRemoved) {
			continue // opening the store will report this with more detail
		}
		if err != nil {
			return nil, err
		}
		if api.ID(digest) != s.State {
			unaccepted = append(unaccepted, s)
		}
	}
	return unaccepted, nil
}
