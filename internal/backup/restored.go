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

// ListName is the file beside restored stores that says which states they have. A process that finds it in its data directory waits until the
// registers have these states, and removes it. So no store changes before people have accepted all of them.
const ListName = "backup.json"

// IsRestoredName reports whether a restore can create a file of this name.
func IsRestoredName(name string) bool {
	store, extension, _ := strings.Cut(name, ".")
	return name == ListName || fileName.MatchString(name) || (storeName.MatchString(store) && (extension == "a" || extension == "b"))
}

// Unfinished is in this file until all stores are there.
const Unfinished = "restoring\n"

// ErrUnfinished says that restoring a backup was interrupted.
var ErrUnfinished = errors.New("a restore is in progress or was interrupted. If it was interrupted, delete the partial data and restore the backup again")

// ErrNotAccepted says that a restored backup waits for people.
var ErrNotAccepted = errors.New("the data is from a backup, and some of it has changed since")

// AcceptCommand is what people type to accept a backup, or the list that a file has.
func (m *Manifest) AcceptCommand(file string) string {
	if id, governed := strings.CutPrefix(m.Constraint, policyPrefix); governed {
		return "claviger policy registers " + id + " --accept-all " + remedy.Path(file)
	}
	return "claviger cluster registers --accept-all " + remedy.Path(file)
}

// pollEvery is how often a process asks whether people have accepted its backup.
const pollEvery = 2 * time.Second

// Home is the process that a backup was restored for.
type Home struct {
	App         string // as in Manifest
	Cluster     api.ID
	Constraints []string // data of these can be opened there
	Register    func(constraint, name string) (persist.Register, error)
}

// takes refuses a backup that the process has no use for: waiting for it would not end, or end with a directory that has nothing for it.
func (h *Home) takes(m *Manifest) error {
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

// Await returns when a directory has no restored backup that people still have to accept. Waiting is told why it takes longer, again and again;
// without it, that is the error.
func Await(ctx context.Context, dir string, h *Home, waiting func(error)) error {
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
	if err == nil {
		err = h.takes(m)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	left := m.Stores
	err = poll(ctx, waiting, func() error {
		still, err := h.behind(ctx, m, left)
		if err != nil || len(still) == 0 { // the cluster does not answer, or all is accepted
			return err
		}
		left = still
		return fmt.Errorf("%w: %d of %d stores. If no newer data exists, accept the backup with one signed statement: %s. If you remove %s instead, only the unchanged stores open",
			ErrNotAccepted, len(left), len(m.Stores), m.AcceptCommand(name), name)
	})
	if err != nil {
		return err
	}
	return durable.Remove(name)
}

// poll asks until there is no error.
func poll(ctx context.Context, waiting func(error), ask func() error) error {
	for {
		err := ask()
		if err == nil || waiting == nil {
			return err
		}
		waiting(err)
		select {
		case <-time.After(pollEvery):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// behind returns the stores whose registers hold other states.
func (h *Home) behind(ctx context.Context, m *Manifest, stores []Store) (left []Store, err error) {
	for _, s := range stores {
		if s.Register == "" {
			continue
		}
		r, err := h.Register(m.Constraint, s.Register)
		if err != nil {
			return nil, err
		}
		_, digest, err := r.Read(ctx)
		if err != nil && !errors.Is(err, persist.ErrUnconfirmed) && !errors.Is(err, persist.ErrRemoved) { // opening the store says more
			return nil, err
		}
		if err == nil && api.ID(digest) != s.State {
			left = append(left, s)
		}
	}
	return left, nil
}
