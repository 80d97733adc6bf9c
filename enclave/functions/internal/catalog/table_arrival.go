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
	"github.com/claviger/claviger/internal/lifecycle/stores"
)

// A host that has kept projects in files may get a Table. Each project then moves there before it is opened next. Its register says where it is.
// The files stay under another name, as a copy of that moment.

// Apart begins the name of a project's file if another host has brought the project first. The file has the newest state that this host had.
const Apart = "apart-"

// ErrNoRegisters refuses a move without registers.
var ErrNoRegisters = fmt.Errorf("%w: migrating a project into a database requires rollback registers in the cluster", wire.ErrConfig)

func (t *Table) inFiles(id wire.ProjectID) bool {
	return mayHaveStore(t.cfg.Files, id)
}

// Receive moves a project from the files into the Table, if it is in the files. The caller keeps others of this process from opening it.
func (t *Table) Receive(ctx context.Context, from *Files, id wire.ProjectID) error {
	files, name := t.cfg.Files, StoreName(id)
	if here, err := from.Known(ctx, id); err != nil || !here {
		return err
	}
	source, named, err := from.ownOptions(id)
	if err != nil {
		return err
	}
	err = (&stores.Move{From: source, To: t.Options(id, named, nil)}).Run(ctx)
	if errors.Is(err, stores.ErrNameTaken) { // two hosts have had the project, each in a branch of its own
		err = t.checkNothingLost(ctx, from, id)
	} else if err == nil && named != id {
		err = t.copyBranch(ctx, id)
	}
	if errors.Is(err, ErrElsewhere) {
		file, err := stores.SetAside(files, name, Apart)
		t.cfg.Logger.Warn("another function host has already migrated this project into the database with different data, which stays in use. This host's data is kept in a file",
			"project", id.String(), "file", file)
		return err
	}
	if err == nil {
		err = t.expect(ctx, id, cmp.Or(from.Read(id), &Entry{}))
	}
	if err != nil {
		return err
	}
	file, err := stores.SetAside(files, name, stores.Departed)
	t.cfg.Logger.Info("a project was migrated into the database; its files are now an outdated copy", "project", id.String(), "copy", file)
	return err
}

// ownOptions are those of a store in the files that has a register, outside of quotas and backups.
func (f *Files) ownOptions(id wire.ProjectID) (o persist.Options, named wire.ProjectID, err error) {
	named, err = NamedInFiles(f.Config.Files, id)
	o = f.StoreOptions(StoreName(id), named)
	if o.Files = f.Config.Files; err == nil && o.Register == nil {
		err = ErrNoRegisters
	}
	return o, named, err
}

// Deployment reads the deployment of a closed project. It fails unless the files have the newest state.
func (f *Files) Deployment(ctx context.Context, id wire.ProjectID) (wire.Deployment, error) {
	o, _, err := f.ownOptions(id)
	if err != nil {
		return wire.Deployment{}, err
	}
	return deploymentAt(ctx, o)
}

func deploymentAt(ctx context.Context, o persist.Options) (wire.Deployment, error) {
	store, err := persist.Open(ctx, o)
	if err != nil {
		return wire.Deployment{}, err
	}
	d, err := records.Read(ctx, store, records.Deployment)
	return d, errors.Join(err, store.Close())
}

// checkNothingLost returns ErrElsewhere, unless the files have a deployment without data and the Table has the same or a later one. Many hosts may
// have such a project.
func (t *Table) checkNothingLost(ctx context.Context, from *Files, id wire.ProjectID) error {
	d, err := from.Deployment(ctx, id)
	if err != nil && !stores.WentOn(err) { // the files have just opened, so the next attempt may succeed
		return err
	}
	if settings, _ := wire.ParseSettings(d.Settings); err != nil || settings.Data != wire.DataNone {
		return ErrElsewhere
	}
	branch, err := t.Branch(ctx, id)
	if err != nil {
		return err
	}
	o := t.Options(id, BranchOf(id, branch), nil)
	o.ReadOnly, o.AdoptRegister = true, false
	there, err := deploymentAt(ctx, o)
	if stores.WentOn(err) || (err == nil && there.Sequence <= d.Sequence && (there.CodeHash != d.CodeHash || !bytes.Equal(there.Settings, d.Settings))) {
		return ErrElsewhere
	}
	return err
}

// expect gives a project an entry while its files are still in place. Otherwise a crash could leave a project that nobody lists, and whose
// schedules nobody runs. The entry says that there is work. The next look at the store corrects it.
func (t *Table) expect(ctx context.Context, id wire.ProjectID, e *Entry) error {
	e.Works, e.Plan = true, Plan{}
	return t.Store.Update(ctx, func(tx *persist.Tx) error {
		if there, err := tx.Has(keyOf(prefixEntry, id)); err != nil || there {
			return err
		}
		return errors.Join(putWork(tx, id, e), putEntry(tx, id, e))
	})
}

func (t *Table) copyBranch(ctx context.Context, id wire.ProjectID) error {
	branch, err := readFile(t.cfg.Files, BranchFile(id), branchSize)
	if err != nil {
		return err
	}
	return t.Store.Update(ctx, func(tx *persist.Tx) error { return tx.Put(keyOf(prefixBranch, id), branch) })
}
