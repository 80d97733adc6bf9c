package functions

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/lastdeploy"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
)

// HeirRegister is the register by which people hand the projects of a runtime that is one build to a policy. It belongs to the constraint of the
// build, and holds the policy's id. Only the cluster's operators can write it.
const HeirRegister = "enclave/functions/readable-by-policy"

// Binding is what the projects of a runtime are bound to.
type Binding struct {
	Runtime string // constraint
	Keys    KeySource
	// Registers gives the freshness register of a project's store, as in Config. It is nil for a host without.
	Registers func(ProjectID) persist.Register
}

// Handover gives the projects of a runtime that is one build to a runtime that people have named. Only the build can do it, before it makes a
// Host. Everything goes along: data, code, settings, accepted calls and results, logs, and the keys that functions encrypt with. The key of a
// version of the code goes along if that version is in force, was in force, or has data.
type Handover struct {
	Files    persist.Files
	From, To Binding // the registers of From are persist.RemovableRegisters
	// Copied gives another register of From for each project; nil without registers.
	Copied func(ProjectID) persist.Register
	// Table, if it is set, has projects of From, too. They come into Files, which needs room for all of them. The Host of To moves them back. All
	// Hosts of the Table must have ended, and only one Handover may run.
	Table  persist.Table
	Logger *slog.Logger
}

const handoverCache = 8 << 20 // bytes

// handover is one run of a Handover.
type handover struct {
	*Handover
	from, to    catalog.Config
	moved, left int
}

// Run moves what belongs to From. It can be stopped anywhere, and goes on when it is called again. Left is how many projects could not move; the
// log says why.
func (h *Handover) Run(ctx context.Context) (moved, left int, err error) {
	if h.From.Registers != nil && h.To.Registers == nil {
		return 0, 0, fmt.Errorf("%w: projects with rollback registers need To.Registers", ErrConfig)
	}
	pages := persist.NewCache(handoverCache)
	r := &handover{
		Handover: h,
		from:     catalog.Config{Keys: workloadkeys.Of(h.From.Keys), Registers: byWireID(h.From.Registers), Pages: pages},
		to:       catalog.Config{Keys: workloadkeys.Of(h.To.Keys), Registers: byWireID(h.To.Registers), Pages: pages},
	}
	keys, err := keyring.Open(ctx, r.to.Keys)
	if err == nil && h.Table != nil {
		err = r.emptyTable(ctx)
	}
	if err == nil {
		err = r.moveFiles(ctx, catalog.NewEntryFiles(h.Files, keys))
	}
	return r.moved, r.left, err
}

// count notes what has become of a project, and reports whether it is left.
func (r *handover) count(ctx context.Context, id wire.ProjectID, err error) (left bool) {
	switch {
	case errors.Is(err, persist.ErrNotFound):
		return false
	case ctx.Err() != nil:
	case err != nil:
		r.left++
		r.Logger.Error("a project could not be handed over to the policy; restart this build to retry", "project", id.String(), "error", err)
	default:
		r.moved++
		r.Logger.Info("a project was handed over to the policy: make a new backup, because older backups can no longer be opened", "project", id.String(), "policy", r.To.Runtime)
	}
	return err != nil
}

func (r *handover) moveFiles(ctx context.Context, entries *catalog.EntryFiles) error {
	ids, err := catalog.ReadList(r.Files)
	for _, id := range ids {
		there, err := persist.Exists(r.Files, catalog.StoreName(id))
		if (err == nil && !there) || entries.Read(id) != nil { // the new runtime has opened a project that has an entry
			continue
		}
		named, nerr := catalog.NamedInFiles(r.Files, id)
		if err = cmp.Or(err, nerr); err == nil {
			err = r.of(id, named).Move(ctx)
		}
		if !errors.Is(err, persist.ErrWrongKey) { // else it does not belong to From, or it was moved before
			r.count(ctx, id, err)
		}
	}
	return cmp.Or(err, ctx.Err())
}

// of returns the handover of one project in files.
func (r *handover) of(id, named wire.ProjectID) *stores.Handover {
	s := &stores.Handover{
		From: r.from.StoreOptions(catalog.StoreName(id), named), To: r.to.StoreOptions(catalog.StoreName(id), named),
		Arriving: arrivingFiles{r.Files}, Arrive: func(file string) error { return r.Files.Rename(arriving+file, file) },
		Begin: func(ctx context.Context, to *persist.Map) error {
			return to.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte(records.KeyHalf), nil) })
		},
		End: func(ctx context.Context, to *persist.Map) error { return r.complete(ctx, to, id, named) },
	}
	if s.From.Files, s.To.Files = r.Files, r.Files; r.Copied != nil {
		s.Copied = r.Copied(ProjectID(named))
	}
	return s
}

// complete adds to a copy what only the old runtime can get, and makes it whole.
func (r *handover) complete(ctx context.Context, to *persist.Map, id, named wire.ProjectID) error {
	keys := map[string]string{} // keys in the store → names of keys in the cluster
	var d wire.Deployment       // in force
	var receipt []byte
	err := to.View(ctx, func(tx *persist.Tx) error {
		codes, err := records.Codes(tx)
		for code := range codes {
			keys[string(records.CodeKeyCopy(code))] = records.CodeKeyName(id, code)
		}
		if deployed, _ := records.HasCode(tx); err != nil || !deployed {
			return err
		}
		receipt, _, _ = tx.Get([]byte(records.KeyReceipt)) // an error ends the transaction
		shared, _ := records.ProjectKeyID(tx, id, named)
		keys[records.KeyAdopted], keys[string(records.InheritedKey(1))] = records.ProjectKeyName(shared), records.ProjectKeyName(shared)
		for at := range keys {
			if brought, _, _ := tx.Get([]byte(at)); len(brought) > 0 { // by a move
				delete(keys, at)
			}
		}
		d, err = records.Deployment(tx)
		return err
	})
	settings, _ := wire.ParseSettings(d.Settings)
	if err == nil && settings.Data == DataNone {
		err = lastdeploy.Pass(ctx, r.from.Register, r.to.Register, id, receipt)
	}
	if err != nil {
		return err
	}
	values := map[string][]byte{records.KeyFormer: []byte(r.From.Runtime)}
	for at, name := range keys {
		key, err := r.From.Keys.Key(ctx, name, "raw/32")
		if err != nil {
			return fmt.Errorf("functions: getting a key of the project: %w", err)
		}
		defer key.Destroy()
		values[at] = key.Reveal()
		if settings.Data == DataNone { // hosts that get the project later must not derive the policy's key instead
			shared := workloadkeys.Shared{Source: r.to.Keys, Name: name, First: r.to.Keys.Live().Newest}
			if err := shared.Publish(ctx, key, 0); err != nil && !errors.Is(err, workloadkeys.ErrOtherKey) {
				return fmt.Errorf("functions: publishing the check value of a key: %w", err)
			}
		}
	}
	return to.Update(ctx, func(tx *persist.Tx) (err error) {
		for at, value := range values {
			err = errors.Join(err, tx.Put([]byte(at), value))
		}
		return errors.Join(err, tx.Delete([]byte(records.KeyHalf)))
	})
}

// emptyTable takes all projects of From out of the Table, and removes the hosts' store last. A Table has only one, and that belongs to one runtime.
func (r *handover) emptyTable(ctx context.Context) (err error) {
	var endings uint64 // how often a Handover has come as far as removing the hosts' store
	if r.Copied != nil {
		if endings, _, err = r.Copied(ProjectID(catalog.HostsID)).Read(ctx); err != nil {
			return err
		}
	}
	table, err := catalog.OpenTable(ctx, &r.from, r.Table, false)
	if errors.Is(err, persist.ErrWrongKey) || errors.Is(err, persist.ErrNotFound) { // To has it, or gets it
		return nil
	}
	if err != nil {
		return err
	}
	defer table.Store.Close()
	if err := r.takeProjects(ctx, table); err != nil {
		return err
	}
	if r.Copied != nil { // if another Handover runs as well, only one removes a hosts' store
		var mine [32]byte
		_, _ = rand.Read(mine[:]) // never fails
		if err := r.Copied(ProjectID(catalog.HostsID)).Swap(ctx, endings+1, mine); err != nil {
			return fmt.Errorf("functions: retiring this build's shared host store; if another host has already done that, restart this one: %w", err)
		}
	}
	return r.Table.Remove(ctx, catalog.HostsStore)
}

// takeProjects fails unless all projects have left the Table.
func (r *handover) takeProjects(ctx context.Context, table *catalog.Table) error {
	disk, err := catalog.OpenDisk(r.Files, catalog.MaxListed, 0, 1<<62)
	tried, left := map[wire.ProjectID]bool{}, 0
	for more := true; more && err == nil; { // a host that still runs may have made another project
		var names []string
		if names, err = table.Stores(ctx); err != nil {
			break
		}
		more = false
		for _, name := range names {
			if id, isProject := catalog.ProjectOf(name); isProject && !tried[id] {
				if tried[id], more = true, true; r.count(ctx, id, r.takeProject(ctx, table, disk, id)) {
					left++
				}
			}
		}
	}
	if err == nil && left > 0 {
		err = errors.Join(ctx.Err(), fmt.Errorf("functions: %d projects in the database still belong to this build: see the log for the cause", left))
	}
	return err
}

func (r *handover) takeProject(ctx context.Context, table *catalog.Table, disk *catalog.Disk, id wire.ProjectID) error {
	branch, err := table.Branch(ctx, id)
	if err != nil {
		return err
	}
	named, name := catalog.BranchOf(id, branch), catalog.StoreName(id)
	s := r.of(id, named)
	rename := s.Arrive
	s.From, s.Arrive = table.Options(id, named, nil), func(file string) error {
		_, err := disk.Admit(id)
		if err == nil {
			_, err = stores.SetAside(r.Files, name, catalog.Apart)
		}
		if err == nil {
			err = catalog.SetBranch(r.Files, id, branch)
		}
		if err != nil {
			return err
		}
		return rename(file)
	}
	if err = s.Move(ctx); errors.Is(err, stores.ErrOutdated) { // its copy has arrived before
		if here, _ := persist.Exists(r.Files, name); !here {
			return fmt.Errorf("another host has started the handover and has the project in its files: start that host first: %w", err)
		}
	} else if err != nil {
		return err
	}
	return errors.Join(table.Images().Forget(ctx, id), r.Table.Remove(ctx, name))
}

// arriving begins the names of files that take the place of others when they are whole.
const arriving = "arriving-"

type arrivingFiles struct{ persist.Files }

// Open implements persist.Files.
func (f arrivingFiles) Open(name string) (persist.File, error) { return f.Files.Open(arriving + name) }

// Create implements persist.Files.
func (f arrivingFiles) Create(name string) (persist.File, error) {
	return f.Files.Create(arriving + name)
}

// Rename implements persist.Files.
func (f arrivingFiles) Rename(from, to string) error {
	return f.Files.Rename(arriving+from, arriving+to)
}

// Lock implements persist.Files. The old store is open while its copy is made, and keeps others out.
func (arrivingFiles) Lock(string) (func() error, error) { return func() error { return nil }, nil }

// Remove implements persist.Remover.
func (f arrivingFiles) Remove(name string) error { return catalog.RemoveFile(f.Files, arriving+name) }
