package functions

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/enclave/persist"
)

// A Host that has kept projects in files may get a Table. Each project then moves there before it is opened next, with all that is in its
// store. Its register says where it is. The files stay under another name, as a copy of that moment.

// What the names of such files begin with.
const (
	departed = "moved-"
	apart    = "apart-" // of a project that another host has brought first: the newest state of what this host had
)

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
	files, name := h.cfg.Files, storeName(p.id)+".a"
	if here, err := persist.Exists(files, storeName(p.id)); err != nil || !here {
		return err
	}
	named, err := homeOf(files, p.id)
	if err != nil {
		return err
	}
	err = p.move(ctx, named)
	if errors.Is(err, errElsewhere) {
		err = h.losesNothing(ctx, p.id)
	}
	if errors.Is(err, errElsewhere) {
		h.cfg.Logger.Warn("another function host has brought this project into the database, with other data: it goes on with that. What this host had stays in a file",
			"project", p.id.String(), "file", apart+name)
		return errors.Join(files.Rename(name, apart+name), files.Sync())
	}
	if wentOn(err) { // it has moved before, and the files were left
		if there, lost := h.exists(ctx, p.id); lost != nil || !there {
			return errors.Join(err, lost)
		}
		err = nil
	}
	if err == nil {
		err = h.common.expect(ctx, p.id, h.fileCards.read(p.id))
	}
	if err != nil {
		return err
	}
	h.cfg.Logger.Info("a project is in the database now; its files are an old copy", "project", p.id.String(), "copy", departed+name)
	return errors.Join(files.Rename(name, departed+name), files.Sync())
}

// move moves the project, or finds another one of that name in the Table: errElsewhere.
func (p *project) move(ctx context.Context, named ProjectID) error {
	h := p.host
	o, err := h.fileOptions(ctx, p.id, named)
	if err != nil {
		return err
	}
	defer o.Key.Destroy()
	for again := false; ; again = true {
		if err := p.mine(ctx, o); err != nil {
			return err
		}
		m, err := persist.Open(ctx, o)
		if err == nil && again { // the files are the newest, so what is in the Table is half a copy
			err = h.cfg.Table.Remove(ctx, o.Name)
		}
		if err == nil {
			err = m.MoveTo(ctx, o.Key, h.cfg.Table)
		}
		if m != nil {
			err = errors.Join(err, m.Close())
		}
		if named != p.id && (err == nil || wentOn(err)) {
			err = errors.Join(err, h.common.adopt(ctx, p.id, h.cfg.Files))
		}
		if again || !errors.Is(err, persist.ErrExists) {
			return err
		}
	}
}

var errNoRegisters = fmt.Errorf("%w: a project moves into a database only with registers in the cluster", ErrConfig)

// fileOptions are those of a project's store in files. The caller destroys the key.
func (h *Host) fileOptions(ctx context.Context, id, named ProjectID) (o persist.Options, err error) {
	o = persist.Options{Files: h.cfg.Files, Name: storeName(id), AdoptRegister: true, Cache: h.pages}
	if h.cfg.Registers != nil {
		o.Register = h.cfg.Registers(named)
	}
	if o.Register == nil {
		return o, errNoRegisters
	}
	if o.Key, err = h.cfg.Keys.Key(ctx, storeKeyName(named), "aes-256"); err != nil {
		return o, fmt.Errorf("functions: getting the store's key: %w", err)
	}
	return o, nil
}

// deploymentInFiles reads the deployment from a project's files. It fails unless they are the newest state.
func (h *Host) deploymentInFiles(ctx context.Context, id ProjectID) (Deployment, error) {
	named, err := homeOf(h.cfg.Files, id)
	if err != nil {
		return Deployment{}, err
	}
	o, err := h.fileOptions(ctx, id, named)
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
	o, err := h.fileOptions(ctx, id, named)
	if err != nil {
		return Deployment{}, err
	}
	o.Files, o.Table, o.Register, o.ReadOnly, o.AdoptRegister = nil, h.cfg.Table, h.register(named), true, false
	return deploymentAt(ctx, o)
}

// deploymentAt reads the deployment from a store that is not open. It destroys the key.
func deploymentAt(ctx context.Context, o persist.Options) (Deployment, error) {
	defer o.Key.Destroy()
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
	if wentOn(err) || err == nil && there.Sequence <= d.Sequence && !there.everywhere().same(d.everywhere()) {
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

// wentOn reports whether the register knows a later state, or has been removed because the hosts' store knows it.
func wentOn(err error) bool {
	return errors.Is(err, persist.ErrRolledBack) || errors.Is(err, persist.ErrRemoved)
}

// mine refuses a store in the Table that has another key: two hosts have had the project, each in a branch of its own.
func (p *project) mine(ctx context.Context, o persist.Options) error {
	o.Files, o.Table, o.ReadOnly, o.AdoptRegister = nil, p.host.cfg.Table, true, false
	m, err := persist.Open(ctx, o)
	switch {
	case err == nil:
		return m.Close()
	case errors.Is(err, persist.ErrWrongKey):
		return errElsewhere
	case errors.Is(err, persist.ErrNotFound), wentOn(err): // nothing, half a copy, or the files are old
		return nil
	}
	return err
}

// adopt enters the branch of a project that comes with its files.
func (c *common) adopt(ctx context.Context, id ProjectID, files persist.Files) error {
	f, err := files.Open(branchName(id))
	if err != nil {
		return err
	}
	defer f.Close()
	branch := make([]byte, branchSize)
	if _, err := f.ReadAt(branch, 0); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	return c.store.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte(prefixBranch+string(id[:])), branch) })
}
