package functions

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/stores"
)

// A Table has one hosts' store, and that belongs to one runtime. So a handover takes all projects out of the Table, and removes the hosts' store last.

// emptyTable moves the projects of From out of the Table, and tells count of each.
func (h *Handover) emptyTable(ctx context.Context, count func(ProjectID, error)) error {
	ended, err := h.endings(ctx)
	if err != nil {
		return err
	}
	o := h.From.options(nil, commonID, commonID)
	o.Table, o.Name = h.Table, commonName
	store, err := persist.Open(ctx, o)
	if errors.Is(err, persist.ErrWrongKey) || errors.Is(err, persist.ErrNotFound) { // To has it, or gets it
		return nil
	}
	if err != nil {
		return fmt.Errorf("functions: opening the hosts' store: %w", err)
	}
	defer store.Close()
	old := &Host{cfg: Config{Table: h.Table, Registers: h.From.Registers}, common: &common{store: store}}
	if _, joint := h.Table.(persist.Joint); joint && o.Register != nil {
		if old.common.heads, err = persist.NewHeads(store, prefixHead, func() bool { return true }); err != nil {
			return err
		}
	}
	old.common.host = old
	if err := h.takeProjects(ctx, old, count); err != nil {
		return err
	}
	if h.Copied != nil { // if another Handover runs as well, only one removes a hosts' store
		var mine [32]byte
		_, _ = rand.Read(mine[:]) // never fails
		if err := h.Copied(commonID).Swap(ctx, ended+1, mine); err != nil {
			return fmt.Errorf("functions: ending the hosts' store of this build; if another host has done that, start again: %w", err)
		}
	}
	return h.Table.Remove(ctx, commonName)
}

// endings returns how often a Handover has come as far as removing the hosts' store.
func (h *Handover) endings(ctx context.Context) (n uint64, err error) {
	if h.Copied != nil {
		n, _, err = h.Copied(commonID).Read(ctx)
	}
	return n, err
}

// takeProjects fails unless all projects have left the Table.
func (h *Handover) takeProjects(ctx context.Context, old *Host, count func(ProjectID, error)) error {
	catalog, err := openDisk(h.Files, maxCatalogue, 0, 1<<62)
	if err != nil {
		return err
	}
	tried, left := map[string]bool{}, 0
	for more := true; more; { // a host that still runs may have made another project
		more = false
		var names []string
		err := old.common.store.View(ctx, func(tx *persist.Tx) (err error) {
			names, err = (&census{host: old}).read(tx)
			return err
		})
		if err != nil {
			return err
		}
		for _, name := range names {
			if tried[name] {
				continue
			}
			id, _ := projectIn(name)
			err := h.takeProject(ctx, old, catalog, id)
			if count(id, err); err != nil && !errors.Is(err, persist.ErrNotFound) {
				left++
			}
			tried[name], more = true, true
		}
	}
	if left > 0 {
		return errors.Join(ctx.Err(), fmt.Errorf("functions: %d projects are still in the database, and belong to this build: the log says why", left))
	}
	return nil
}

func (h *Handover) takeProject(ctx context.Context, old *Host, catalog *disk, id ProjectID) error {
	var branch []byte
	err := old.common.store.View(ctx, func(tx *persist.Tx) (err error) {
		branch, _, err = tx.Get([]byte(prefixBranch + string(id[:])))
		return err
	})
	if err != nil {
		return err
	}
	named, name := id, storeName(id)
	if branch != nil {
		named = branchOf(id, branch)
	}
	s := h.of(id, named)
	if s.From.Files, s.From.Table = nil, h.Table; s.From.Register != nil {
		s.From.Register = old.register(named)
	}
	rename := s.Arrive
	s.Arrive = func(file string) error {
		_, err := catalog.admit(id)
		if err == nil {
			_, err = stores.SetAside(h.Files, name, apart)
		}
		if err == nil && branch != nil {
			err = replaceFile(h.Files, branchName(id), branch)
		} else if err == nil {
			err = remove(h.Files, branchName(id))
		}
		if err != nil {
			return err
		}
		return rename(file)
	}
	err = s.Move(ctx)
	if errors.Is(err, stores.ErrOutdated) { // its copy has arrived before
		if here, _ := persist.Exists(h.Files, name); !here {
			return fmt.Errorf("another host has begun the handover, and has the project in its files: start that one first: %w", err)
		}
		err = nil
	}
	if err != nil {
		return err
	}
	return errors.Join(old.common.forgetImages(ctx, id), h.Table.Remove(ctx, name))
}
