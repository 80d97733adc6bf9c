package catalog

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/workload/stores"
)

// A host that has kept its projects in files can be given a Table, which is a shared database. Each project then migrates
// into the Table before it is next opened. The project's rollback register determines which of the two copies is valid. The
// files are renamed, and remain as a snapshot from the time of the migration.

// Apart is the prefix that is added to the name of a project's file if another host has already migrated the same project
// with different data. The file keeps the newest state that this host had.
const Apart = "apart-"

// ErrNoRegisters refuses a migration on a host that uses no rollback registers.
var ErrNoRegisters = fmt.Errorf("%w: migrating a project into a database requires rollback registers in the cluster", wire.ErrConfig)

func (t *Table) mayBeInFiles(id wire.ProjectID) bool {
	return mayHaveStore(t.cfg.Files, id)
}

// Receive migrates a project from the local files into the Table. It does nothing if the project is not in the files. The
// caller must prevent other goroutines from opening the project meanwhile.
func (t *Table) Receive(ctx context.Context, files *Files, id wire.ProjectID) error {
	if inFiles, err := files.Known(ctx, id); err != nil || !inFiles {
		return err
	}
	source, keyID, err := files.standaloneOptions(id)
	if err != nil {
		return err
	}

	err = t.migrateStore(ctx, files, id, keyID, source)
	if errors.Is(err, ErrElsewhere) {
		file, err := stores.SetAside(t.cfg.Files, StoreName(id), Apart)
		t.cfg.Logger.Warn(
			"another function host has already migrated this project into the database with different data, which stays in use. This host's data is kept in a file",
			"project", id.String(), "file", file)
		return err
	}
	if err != nil {
		return err
	}

	if err := t.addEntryIfMissing(ctx, id, cmp.Or(files.Read(id), &Entry{})); err != nil {
		return err
	}
	file, err := stores.SetAside(t.cfg.Files, StoreName(id), stores.Departed)
	t.cfg.Logger.Info("a project was migrated into the database; its files are now an outdated copy", "project", id.String(), "copy", file)
	return err
}

// migrateStore moves a project's store and its branch (see BranchOf) into the Table. It returns ErrElsewhere if the Table
// already has a store of the project that cannot stand in for this one.
func (t *Table) migrateStore(ctx context.Context, files *Files, id, keyID wire.ProjectID, source persist.Options) error {
	move := &stores.Move{From: source, To: t.Options(id, keyID, nil)}
	err := move.Run(ctx)
	if errors.Is(err, stores.ErrNameTaken) { // two hosts have had the project, each in its own branch
		return t.checkNothingLost(ctx, files, id)
	}
	if err != nil {
		return err
	}
	if keyID == id { // the project has no branch
		return nil
	}
	return t.copyBranch(ctx, id)
}

// standaloneOptions returns the options and the key id for opening a project's store directly in the files, bypassing the
// quotas and the group for backups. The store must have a rollback register.
func (f *Files) standaloneOptions(id wire.ProjectID) (o persist.Options, keyID wire.ProjectID, err error) {
	keyID, err = KeyIDInFiles(f.Config.Files, id)
	o = f.StoreOptions(StoreName(id), keyID)
	o.Files = f.Config.Files
	if err != nil {
		return o, keyID, err
	}
	if o.Register == nil {
		return o, keyID, ErrNoRegisters
	}
	return o, keyID, nil
}

// Deployment reads the deployment of a closed project. It fails unless the files have the newest state.
func (f *Files) Deployment(ctx context.Context, id wire.ProjectID) (wire.Deployment, error) {
	o, _, err := f.standaloneOptions(id)
	if err != nil {
		return wire.Deployment{}, err
	}
	return readDeployment(ctx, o)
}

func readDeployment(ctx context.Context, o persist.Options) (wire.Deployment, error) {
	store, err := persist.Open(ctx, o)
	if err != nil {
		return wire.Deployment{}, err
	}
	d, err := records.Read(ctx, store, records.Deployment)
	return d, errors.Join(err, store.Close())
}

// checkNothingLost returns ErrElsewhere unless the store in the Table can stand in for the one in the files. That is the
// case if the files have a deployment with "data: none", and the Table has the same or a later deployment. Many hosts may
// have such a project.
func (t *Table) checkNothingLost(ctx context.Context, files *Files, id wire.ProjectID) error {
	local, err := files.Deployment(ctx, id)
	if stores.WentOn(err) { // the rollback register has moved past this copy of the store
		return ErrElsewhere
	}
	if err != nil {
		return err // a retry may succeed, because the files were opened a moment ago
	}
	settings, _ := wire.ParseSettings(local.Settings)
	if settings.Data != wire.DataNone {
		return ErrElsewhere
	}

	branch, err := t.ReadBranch(ctx, id)
	if err != nil {
		return err
	}
	o := t.Options(id, BranchOf(id, branch), nil)
	o.ReadOnly = true
	o.AdoptRegister = false
	inTable, err := readDeployment(ctx, o)
	if stores.WentOn(err) {
		return ErrElsewhere
	}
	if err != nil {
		return err
	}

	sameDeployment := inTable.CodeHash == local.CodeHash && bytes.Equal(inTable.Settings, local.Settings)
	if sameDeployment || inTable.Sequence > local.Sequence {
		return nil
	}
	return ErrElsewhere
}

// addEntryIfMissing gives a migrated project a catalog entry. It must run before the project's files are renamed, or
// else a crash could leave a project that no catalog lists, and whose schedules no host runs. The entry always claims
// that there is work, and is corrected when the store is next opened.
func (t *Table) addEntryIfMissing(ctx context.Context, id wire.ProjectID, e *Entry) error {
	e.Works = true
	e.Plan = Plan{}
	return t.Store.Update(ctx, func(tx *persist.Tx) error {
		if exists, err := tx.Has(projectKey(prefixEntry, id)); err != nil || exists {
			return err
		}
		return errors.Join(updateWorkIndex(tx, id, e), putEntry(tx, id, e))
	})
}

func (t *Table) copyBranch(ctx context.Context, id wire.ProjectID) error {
	branch, err := readFile(t.cfg.Files, BranchFile(id), branchSize)
	if err != nil {
		return err
	}
	return t.Store.Update(ctx, func(tx *persist.Tx) error { return tx.Put(projectKey(prefixBranch, id), branch) })
}
