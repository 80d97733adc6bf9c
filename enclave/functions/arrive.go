package functions

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/stores"
)

// A Host that has kept projects in files may get a Table. Each project then moves there before it is opened next, with all that is in its
// store. Its register says where it is. The files stay under another name, as a copy of that moment.

// apart begins the name of a project's file if another host has brought the project first. The file has the newest state of what this host had.
const apart = "apart-"

// arrives lists the projects that are still in files.
func (h *Host) arrives() (list []ProjectID) {
	for _, id := range h.disk.projects() {
		if here, err := persist.Exists(h.cfg.Files, storeName(id)); err == nil && here {
			list = append(list, id)
		}
	}
	return list
}

// arrive moves the project into the Table, if it is in files. The caller holds p.mu.
func (p *project) arrive(ctx context.Context) error {
	h := p.host
	files, name := h.cfg.Files, storeName(p.id)
	if here, err := persist.Exists(files, name); err != nil || !here {
		return err
	}
	named, err := homeOf(files, p.id)
	if err != nil {
		return err
	}
	err = h.move(ctx, p.id, named)
	if errors.Is(err, errElsewhere) {
		err = h.losesNothing(ctx, p.id)
	}
	if errors.Is(err, errElsewhere) {
		file, err := stores.SetAside(files, name, apart)
		h.cfg.Logger.Warn("another function host has brought this project into the database, with other data: it goes on with that. What this host had stays in a file",
			"project", p.id.String(), "file", file)
		return err
	}
	if err == nil {
		err = h.common.expect(ctx, p.id, h.fileCards.read(p.id))
	}
	if err != nil {
		return err
	}
	file, err := stores.SetAside(files, name, stores.Departed)
	h.cfg.Logger.Info("a project is in the database now; its files are an old copy", "project", p.id.String(), "copy", file)
	return err
}

// move moves a project, or finds another one of that name in the Table: errElsewhere. Two hosts have then had it, each in a branch of its own.
func (h *Host) move(ctx context.Context, id, named ProjectID) error {
	from, err := h.fileOptions(id, named)
	if err != nil {
		return err
	}
	err = (&stores.Move{From: from, To: h.inTable(from, named)}).Run(ctx)
	if errors.Is(err, stores.ErrNameTaken) {
		return errElsewhere
	}
	if err == nil && named != id {
		err = h.common.adopt(ctx, id, h.cfg.Files)
	}
	return err
}

var errNoRegisters = fmt.Errorf("%w: a project moves into a database only with registers in the cluster", ErrConfig)

// fileOptions are those of a project's store in files.
func (h *Host) fileOptions(id, named ProjectID) (o persist.Options, err error) {
	o = persist.Options{Files: h.cfg.Files, Name: storeName(id), Keys: h.storeKeys(named), AdoptRegister: true, Cache: h.pages}
	if h.cfg.Registers != nil {
		o.Register = h.cfg.Registers(named)
	}
	if o.Register == nil {
		return o, errNoRegisters
	}
	return o, nil
}

// inTable returns the options of the same store in the Table.
func (h *Host) inTable(o persist.Options, named ProjectID) persist.Options {
	o.Files, o.Table, o.Register = nil, h.cfg.Table, h.register(named)
	return o
}

// deploymentInFiles reads the deployment from a project's files. It fails unless they are the newest state.
func (h *Host) deploymentInFiles(ctx context.Context, id ProjectID) (Deployment, error) {
	named, err := homeOf(h.cfg.Files, id)
	if err != nil {
		return Deployment{}, err
	}
	o, err := h.fileOptions(id, named)
	if err != nil {
		return Deployment{}, err
	}
	return deploymentAt(ctx, o)
}

// deploymentInTable reads the deployment from a project's store in the Table, and changes nothing.
func (h *Host) deploymentInTable(ctx context.Context, id ProjectID) (Deployment, error) {
	named, err := h.common.home(ctx, id, false, false)
	if err != nil {
		return Deployment{}, err
	}
	o, err := h.fileOptions(id, named)
	if err != nil {
		return Deployment{}, err
	}
	o.ReadOnly, o.AdoptRegister = true, false
	return deploymentAt(ctx, h.inTable(o, named))
}

// deploymentAt reads the deployment from a store that is not open.
func deploymentAt(ctx context.Context, o persist.Options) (Deployment, error) {
	m, err := persist.Open(ctx, o)
	if err != nil {
		return Deployment{}, err
	}
	d, err := readDeployment(ctx, m)
	return d, errors.Join(err, m.Close())
}

// losesNothing returns errElsewhere unless the files of a project have a deployment without data, and the Table has the same code and settings
// or a later deployment. Many hosts may have such a project.
func (h *Host) losesNothing(ctx context.Context, id ProjectID) error {
	d, err := h.deploymentInFiles(ctx, id)
	if settings, _ := ParseSettings(d.Settings); err != nil || settings.Data != DataNone {
		return errElsewhere
	}
	there, err := h.deploymentInTable(ctx, id)
	if stores.WentOn(err) || err == nil && there.Sequence <= d.Sequence && !newestOf(&there).same(newestOf(&d)) {
		return errElsewhere
	}
	return err
}

// expect gives a project that has arrived a card, while its files still say that it has to be looked after. Otherwise a crash would leave a
// project that nobody lists, and whose schedules nobody runs. The card says that there is work: the next look at the store corrects it.
func (c *common) expect(ctx context.Context, id ProjectID, had *card) error {
	is := card{}
	if had != nil {
		is = *had
	}
	is.Works, is.plannedWork = true, plannedWork{}
	return c.store.Update(ctx, func(tx *persist.Tx) error {
		if there, err := tx.Has([]byte(prefixCard + string(id[:]))); err != nil || there {
			return err
		}
		return errors.Join(putWork(tx, id, &is), putCard(tx, id, &is))
	})
}

// adopt enters the branch of a project that comes with its files.
func (c *common) adopt(ctx context.Context, id ProjectID, files persist.Files) error {
	branch, err := readFile(files, branchName(id), branchSize)
	if err != nil {
		return err
	}
	return c.store.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte(prefixBranch+string(id[:])), branch) })
}
