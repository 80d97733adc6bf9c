package functions

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/lastdeploy"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// HeirRegister is the name of the register in which operators name the policy that inherits the projects of a single build.
// The register belongs to the build's constraint, and holds the policy's id. Only the cluster's operators can write it.
const HeirRegister = register.FunctionsHeir

// Binding is a runtime constraint, together with the keys and registers that belong to it.
type Binding struct {
	Runtime string // the constraint
	Keys    KeySource
	// Registers returns the rollback register of a project's store, as in Config. It is nil for a host without registers.
	Registers func(client.ProjectID) persist.Register
}

// Handover migrates projects from the keys of a single build to the keys of a policy that operators have named. Only that
// build can do it, and it must do so before it creates a Host.
//
// Everything is migrated: data, code, settings, asynchronous calls and their results, logs, and the keys that functions
// encrypt with. The key of a code version is migrated if that version is deployed, was deployed, or has data.
type Handover struct {
	Files    persist.Files
	From, To Binding // the registers of From must implement persist.RemovableRegister
	// Copied returns a second register of From for each project, which holds the digest of the project's copy. It is nil if From
	// has no registers.
	Copied func(client.ProjectID) persist.Register
	// Table, if it is set, also holds projects of From. They are migrated into Files, which needs space for all of them, and the
	// Host of To later migrates them back. All Hosts of the Table must have stopped, and only one Handover may run.
	Table  persist.Table
	Logger *slog.Logger
}

const handoverCacheBytes = 8 << 20

// handoverRun is the state of one call of Handover.Run.
type handoverRun struct {
	*Handover
	from, to          catalog.Config // the store options of Handover.From and Handover.To
	moved, leftBehind int
}

// Run migrates the projects that belong to From. It can be interrupted at any point, and resumes when it is called again.
// It returns how many projects it has migrated, and how many it could not. The log gives the reasons.
func (h *Handover) Run(ctx context.Context) (moved, leftBehind int, err error) {
	if h.From.Registers != nil && h.To.Registers == nil {
		return 0, 0, fmt.Errorf("%w: projects with rollback registers need To.Registers", client.ErrConfig)
	}
	pages := persist.NewCache(handoverCacheBytes)
	r := &handoverRun{
		Handover: h,
		from:     catalog.Config{Keys: workloadkeys.Of(h.From.Keys), Registers: byWireID(h.From.Registers), Pages: pages},
		to:       catalog.Config{Keys: workloadkeys.Of(h.To.Keys), Registers: byWireID(h.To.Registers), Pages: pages},
	}
	keys, err := keyring.Open(ctx, r.to.Keys)
	if err != nil {
		return 0, 0, err
	}
	if h.Table != nil {
		if err := r.drainTable(ctx); err != nil {
			return r.moved, r.leftBehind, err
		}
	}
	err = r.moveFiles(ctx, catalog.NewEntryFiles(h.Files, keys))
	return r.moved, r.leftBehind, err
}

// recordOutcome counts and logs the result of one project's handover. It reports whether the project was left behind.
func (r *handoverRun) recordOutcome(ctx context.Context, id wire.ProjectID, err error) (leftBehind bool) {
	switch {
	case errors.Is(err, persist.ErrNotFound):
		return false // there was no store to hand over
	case ctx.Err() != nil:
		return err != nil // an interruption is neither counted nor logged
	case err != nil:
		r.leftBehind++
		r.Logger.Error("a project could not be handed over to the policy; restart this build to retry", "project", id.String(), "error", err)
		return true
	}
	r.moved++
	r.Logger.Info("a project was handed over to the policy: make a new backup, because older backups can no longer be opened",
		"project", id.String(), "policy", r.To.Runtime)
	return false
}

// moveFiles hands over the projects whose stores are in files. The entries are those of the new runtime's catalog.
func (r *handoverRun) moveFiles(ctx context.Context, entries *catalog.EntryFiles) error {
	ids, listErr := catalog.ReadList(r.Files)
	for _, id := range ids {
		exists, existsErr := persist.Exists(r.Files, catalog.StoreName(id))
		if existsErr == nil && !exists {
			continue
		}
		if entries.Read(id) != nil {
			continue // the new runtime has already opened this project
		}
		keyID, keyIDErr := catalog.KeyIDInFiles(r.Files, id)
		if err := cmp.Or(existsErr, keyIDErr); err != nil {
			r.recordOutcome(ctx, id, err)
			continue
		}
		err := r.newStoreHandover(id, keyID).Move(ctx)
		if errors.Is(err, persist.ErrWrongKey) {
			continue // the project does not belong to From, or was handed over before
		}
		r.recordOutcome(ctx, id, err)
	}
	return cmp.Or(listErr, ctx.Err())
}

// newStoreHandover prepares the handover of one project in files. The keyID appears in the names of the project's key and
// register. It equals id, except for a branch: a project that was started afresh here although another site has it.
func (r *handoverRun) newStoreHandover(id, keyID wire.ProjectID) *stores.Handover {
	s := &stores.Handover{
		From:     r.from.StoreOptions(catalog.StoreName(id), keyID),
		To:       r.to.StoreOptions(catalog.StoreName(id), keyID),
		Arriving: arrivingFiles{r.Files},
		Arrive:   func(file string) error { return r.Files.Rename(arrivingPrefix+file, file) },
		Begin: func(ctx context.Context, to *persist.Map) error {
			return to.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte(records.KeyHalf), nil) }) // marks the copy as incomplete
		},
		End: func(ctx context.Context, to *persist.Map) error { return r.completeCopy(ctx, to, id, keyID) },
	}
	s.From.Files = r.Files
	s.To.Files = r.Files
	if r.Copied != nil {
		s.Copied = r.Copied(client.ProjectID(keyID))
	}
	return s
}

// inheritance lists what a project needs from the old runtime, apart from the contents of its store.
type inheritance struct {
	keyNames   map[string]string // maps the entry in the store that will hold a key to that key's name in the cluster
	deployment wire.Deployment   // the current one; zero if the project was deleted
	receipt    []byte            // of the register that records the newest deployment
}

// readInheritance reads a project's inheritance from the copy of its store.
func readInheritance(tx *persist.Tx, id, storeKeyID wire.ProjectID) (inheritance, error) {
	codes, err := records.Codes(tx)
	if err != nil {
		return inheritance{}, err
	}
	in := inheritance{keyNames: map[string]string{}}
	for code := range codes {
		in.keyNames[string(records.CodeKeyCopy(code))] = records.CodeKeyName(id, code)
	}

	// The read errors that are ignored below also fail the transaction.
	if deployed, _ := records.HasCode(tx); !deployed {
		return in, nil
	}
	in.receipt, _, _ = tx.Get([]byte(records.KeyReceipt))
	keyID, _ := records.ProjectKeyID(tx, id, storeKeyID)
	// The project's key goes into two entries: as the key that was brought from another runtime, and as its own first version.
	const firstVersion = 1
	in.keyNames[records.KeyAdopted] = records.ProjectKeyName(keyID)
	in.keyNames[string(records.InheritedKey(firstVersion))] = records.ProjectKeyName(keyID)
	for entry := range in.keyNames {
		if stored, _, _ := tx.Get([]byte(entry)); len(stored) > 0 {
			delete(in.keyNames, entry) // keep a key that was imported from another host
		}
	}
	in.deployment, err = records.Deployment(tx)
	return in, err
}

// completeCopy adds the keys that only the old runtime can obtain to the copy of a store, and marks the copy as complete.
func (r *handoverRun) completeCopy(ctx context.Context, to *persist.Map, id, keyID wire.ProjectID) error {
	var in inheritance
	err := to.View(ctx, func(tx *persist.Tx) (err error) {
		in, err = readInheritance(tx, id, keyID)
		return err
	})
	if err != nil {
		return err
	}
	settings, _ := wire.ParseSettings(in.deployment.Settings)
	if settings.Data == client.DataNone {
		if err := lastdeploy.Pass(ctx, r.from.ClusterRegister, r.to.ClusterRegister, id, in.receipt); err != nil {
			return err
		}
	}

	// Collect the entries to add to the copy: the old runtime, for which the deployment was signed, and the keys.
	values := map[string][]byte{records.KeyFormer: []byte(r.From.Runtime)}
	for entry, name := range in.keyNames {
		key, err := r.From.Keys.Key(ctx, name, "raw/32")
		if err != nil {
			return fmt.Errorf("functions: getting a key of the project: %w", err)
		}
		defer key.Destroy()
		values[entry] = key.Reveal()
		if settings.Data == client.DataNone { // hosts that get the project later must not derive the policy's key instead
			shared := workloadkeys.Shared{Source: r.to.Keys, Name: name, First: r.to.Keys.Live().Newest}
			const notPolicyKey = 0 // in place of a key version, because the key is the build's
			if err := shared.Publish(ctx, key, notPolicyKey); err != nil && !errors.Is(err, workloadkeys.ErrOtherKey) {
				return fmt.Errorf("functions: publishing the check value of a key: %w", err)
			}
		}
	}

	return to.Update(ctx, func(tx *persist.Tx) (err error) {
		for entry, value := range values {
			err = errors.Join(err, tx.Put([]byte(entry), value))
		}
		return errors.Join(err, tx.Delete([]byte(records.KeyHalf))) // the copy is now complete
	})
}

// drainTable migrates all projects of From out of the Table, and then removes the store that the hosts share. A Table has
// only one such store, which belongs to one runtime.
func (r *handoverRun) drainTable(ctx context.Context) (err error) {
	// The version of the Copied register for catalog.HostsID counts how often a Handover has reached the step that removes
	// the hosts' store. Read it before the migration, so that the swap below detects a concurrent Handover.
	var removals uint64
	if r.Copied != nil {
		removals, _, err = r.Copied(client.ProjectID(catalog.HostsID)).Read(ctx)
		if err != nil {
			return err
		}
	}
	const existingOnly = false // the value of create
	table, err := catalog.OpenTable(ctx, &r.from, r.Table, existingOnly)
	if errors.Is(err, persist.ErrWrongKey) || errors.Is(err, persist.ErrNotFound) {
		return nil // the hosts' store already belongs to To, or To will create it
	}
	if err != nil {
		return err
	}
	defer table.Store.Close()
	if err := r.moveAllFromTable(ctx, table); err != nil {
		return err
	}

	// If another Handover runs concurrently, the swap lets only one of them remove the hosts' store.
	if r.Copied != nil {
		var nonce [32]byte
		_, _ = rand.Read(nonce[:]) // never fails
		if err := r.Copied(client.ProjectID(catalog.HostsID)).Swap(ctx, removals+1, nonce); err != nil {
			return fmt.Errorf("functions: retiring this build's shared host store; if another host has already done that, restart this one: %w", err)
		}
	}
	return r.Table.Remove(ctx, catalog.HostsStore)
}

// moveAllFromTable migrates the projects in the Table into files. It fails if any project is left behind.
func (r *handoverRun) moveAllFromTable(ctx context.Context, table *catalog.Table) error {
	const projectQuota, totalQuota = 0, 1 << 62 // the Disk is used only to list the projects
	disk, err := catalog.OpenDisk(r.Files, catalog.MaxListed, projectQuota, totalQuota)
	if err != nil {
		return err
	}

	// Repeat until a pass finds nothing new, because a host that is still running may have created another project.
	tried := map[wire.ProjectID]bool{}
	leftBehind := 0
	for foundNew := true; foundNew; {
		names, err := table.Stores(ctx)
		if err != nil {
			return err
		}
		foundNew = false
		for _, name := range names {
			id, isProject := catalog.ProjectOf(name)
			if !isProject || tried[id] {
				continue
			}
			tried[id] = true
			foundNew = true
			err := r.moveFromTable(ctx, table, disk, id)
			if failed := r.recordOutcome(ctx, id, err); failed {
				leftBehind++
			}
		}
	}
	if leftBehind > 0 {
		return errors.Join(ctx.Err(), fmt.Errorf("functions: %d projects in the database still belong to this build: see the log for the cause", leftBehind))
	}
	return nil
}

// moveFromTable hands over one project from the Table into files, and then removes it from the Table.
func (r *handoverRun) moveFromTable(ctx context.Context, table *catalog.Table, disk *catalog.Disk, id wire.ProjectID) error {
	branch, err := table.ReadBranch(ctx, id)
	if err != nil {
		return err
	}
	keyID := catalog.BranchOf(id, branch)
	name := catalog.StoreName(id)
	s := r.newStoreHandover(id, keyID)
	s.From = table.Options(id, keyID, nil)
	// Before the copy takes its place, add the project to the directory's list, set aside any file of the same name, and
	// record the branch.
	renameIntoPlace := s.Arrive
	s.Arrive = func(file string) error {
		if _, err := disk.Admit(id); err != nil {
			return err
		}
		if _, err := stores.SetAside(r.Files, name, catalog.Apart); err != nil {
			return err
		}
		if err := catalog.SetBranch(r.Files, id, branch); err != nil {
			return err
		}
		return renameIntoPlace(file)
	}

	err = s.Move(ctx)
	if errors.Is(err, stores.ErrOutdated) { // an earlier run has already copied the project, here or at another host
		if here, _ := persist.Exists(r.Files, name); !here {
			return fmt.Errorf("another host has started the handover and has the project in its files: start that host first: %w", err)
		}
	} else if err != nil {
		return err
	}
	return errors.Join(table.Images().Forget(ctx, id), r.Table.Remove(ctx, name))
}

// arrivingPrefix is the name prefix of an incomplete copy. When the copy is complete, it replaces the file without the prefix.
const arrivingPrefix = "arriving-"

// arrivingFiles is a view of a directory that adds arrivingPrefix to all names.
type arrivingFiles struct{ persist.Files }

// Open implements persist.Files.
func (f arrivingFiles) Open(name string) (persist.File, error) {
	return f.Files.Open(arrivingPrefix + name)
}

// Create implements persist.Files.
func (f arrivingFiles) Create(name string) (persist.File, error) {
	return f.Files.Create(arrivingPrefix + name)
}

// Rename implements persist.Files.
func (f arrivingFiles) Rename(from, to string) error {
	return f.Files.Rename(arrivingPrefix+from, arrivingPrefix+to)
}

// Lock implements persist.Files, and does nothing. The old store is open while it is copied, and its lock excludes others.
func (arrivingFiles) Lock(string) (func() error, error) { return func() error { return nil }, nil }

// Remove implements persist.Remover.
func (f arrivingFiles) Remove(name string) error {
	return catalog.RemoveFile(f.Files, arrivingPrefix+name)
}
