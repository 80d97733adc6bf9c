package functions

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/keylife"
	"github.com/claviger/claviger/internal/stores"
)

// A Host moves its projects to the newest version of the keys by itself. Package stores decides when; this file says what that means for a project.

// tableHolder names the projects of a Table for approvers. A runtime has one Table, because the hosts' store has one register.
const tableHolder = "functions/database"

func (h *Host) newRotation() *stores.Rotation {
	r := &stores.Rotation{Keys: h.keys, List: h.allStores, Rekey: h.rekey, Log: h.cfg.Logger, Holder: func() (string, error) { return tableHolder, nil }}
	if h.cfg.Table == nil {
		var naming sync.Mutex // a backup asks too, and the first call makes the name
		r.Holder = func() (string, error) {
			naming.Lock()
			defer naming.Unlock()
			return filesHolder(h.cfg.Files, true)
		}
	}
	return r
}

// rotate follows rotations until the Host closes, or gets a successor.
func (h *Host) rotate() {
	if !keylife.Rotates(h.keys) {
		return
	}
	running, stop := context.WithCancel(h.worker.ctx)
	h.stopRotation = stop
	h.worker.aside(func(context.Context) { h.rotation.Run(running) })
	if h.common != nil {
		h.worker.aside(h.releaseFiles)
	}
}

// releaseFiles takes the files out of the cluster's list of holders, when all their projects have arrived in the Table.
func (h *Host) releaseFiles(ctx context.Context) {
	for {
		name, err := filesHolder(h.cfg.Files, false)
		if err == nil && name == "" {
			return
		}
		if err == nil && len(h.InFiles()) == 0 && h.keys.Hold(ctx, keylife.Holder{Kind: keylife.Store, Name: name}, 0) == nil {
			return
		}
		if wait(ctx, pulse) != nil {
			return
		}
	}
}

// allStores names the stores of all projects, and that of the hosts.
func (h *Host) allStores(ctx context.Context) (names []string, err error) {
	if h.common == nil {
		names, err = h.storesInDirectory()
		return slices.Compact(slices.Sorted(slices.Values(append(names, h.storesInFiles()...)))), err
	}
	err = h.common.store.View(ctx, func(tx *persist.Tx) (err error) {
		names, err = (&census{host: h}).read(tx)
		return err
	})
	return append(names, commonName), err
}

// storesInDirectory also finds projects that people have copied from another machine. The catalogue has those only after their first use.
func (h *Host) storesInDirectory() ([]string, error) {
	dir, ok := h.cfg.Files.(interface{ Directory() string })
	if !ok {
		return nil, nil
	}
	names, err := stores.InDirectory(dir.Directory())
	return slices.DeleteFunc(names, func(name string) bool {
		_, isProject := projectIn(name)
		return !isProject
	}), err
}

// rekeyLocked is the size in bytes up to which calls of a project that is not loaded wait for its rotation. Loading the code would take longer.
const rekeyLocked = 4 << 20

// rekey moves one store to the newest version.
func (h *Host) rekey(ctx context.Context, store string) error {
	id, isProject := projectIn(store)
	if !isProject {
		return h.common.store.Rekey(ctx)
	}
	err := h.withStore(ctx, id, func(p *project) error {
		kept := errors.Join(p.keepUserKeys(ctx), p.leaveOldInvocationKeys(ctx)) // the pages move, also if a full project has no room for these
		if p.current == nil && p.store.Bytes() > rekeyLocked {
			p.closeUnloaded()
			_ = p.open(ctx, false) // code that does not load has no calls to keep waiting
			if err := p.openStore(ctx, false); err != nil {
				return err
			}
		}
		store := p.store
		if p.current != nil {
			p.mu.Unlock()
			defer p.mu.Lock()
		}
		return errors.Join(kept, store.Rekey(ctx))
	})
	if errors.Is(err, persist.ErrNotFound) || errors.Is(err, persist.ErrWrongKey) && h.unused(ctx, id) {
		return nil
	}
	return err
}

// unused reports whether this runtime has never had the project. Its store then belongs to another one.
func (h *Host) unused(ctx context.Context, id ProjectID) bool {
	if h.cfg.Registers == nil {
		return true
	}
	named, err := homeOf(h.cfg.Files, id)
	if err != nil || h.common != nil {
		return false
	}
	r := h.cfg.Registers(named)
	return r == nil || stores.Unused(ctx, r)
}

const (
	roomTime  = time.Minute            // how long work on all projects waits for room to open one
	roomAgain = 100 * time.Millisecond // until it tries again
)

// withStore calls use with a project whose store is open, and holds p.mu meanwhile. A store that nobody else needs is closed afterwards.
func (h *Host) withStore(ctx context.Context, id ProjectID, use func(*project) error) error {
	try := func() error {
		p, done, err := h.acquire(id, math.MaxInt)
		if err != nil {
			return err
		}
		defer done()
		p.mu.Lock()
		defer p.mu.Unlock()
		defer p.closeUnloaded()
		if err := p.openStore(ctx, false); err != nil {
			return err
		}
		return use(p)
	}
	for began := time.Now(); ; {
		err := try()
		if !errors.Is(err, errBusy) && !errors.Is(err, errMemory) || time.Since(began) > roomTime || wait(ctx, roomAgain) != nil {
			return err
		}
	}
}

// noteVersion tells the rotation which version a store needs that was just opened.
func (p *project) noteVersion(ctx context.Context, store *persist.Map) error {
	if p.host.keys.Live().Newest == 1 {
		return nil
	}
	stats, err := store.Stats()
	if err != nil {
		return err
	}
	return store.View(ctx, func(tx *persist.Tx) error {
		from, err := derivedVersion(tx, store)
		if err == nil {
			p.host.rotation.Opened(storeName(p.id), min(stores.Needs(&stats), from))
		}
		return err
	})
}

// storesInFiles names the stores of the projects in the files, in order.
func (h *Host) storesInFiles() (names []string) {
	for _, id := range h.disk.projects() {
		names = append(names, storeName(id))
	}
	slices.Sort(names)
	return names
}
