package catalog

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/lifecycle/stores"
)

// Files is the catalog of a host that keeps stores in files. A host with a Table has one, too, for images and for projects that have not moved.
type Files struct {
	Config
	*EntryFiles
	Disk  *Disk
	group persist.Group // of all stores, for backups
}

// OpenFiles reads the list of projects.
func OpenFiles(cfg Config, keys *keyring.Ring) (*Files, error) {
	disk, err := OpenDisk(cfg.Files, cfg.MaxProjects, cfg.fileBytes(), cfg.DiskBytes)
	return &Files{Config: cfg, EntryFiles: NewEntryFiles(cfg.Files, keys), Disk: disk}, err
}

// ReadAll implements Catalog.
func (f *Files) ReadAll(_ context.Context, ids []wire.ProjectID) []*Entry {
	entries := make([]*Entry, len(ids))
	for i, id := range ids {
		entries[i] = f.Read(id)
	}
	return entries
}

// Owned implements Catalog.
func (f *Files) Owned(_ context.Context, owner ed25519.PublicKey, found func(wire.ProjectID, *Entry)) (unread int, _ error) {
	return f.OwnedAmong(f.Disk.Projects(), owner, found), nil
}

// OwnedAmong is Owned for some projects.
func (f *Files) OwnedAmong(ids []wire.ProjectID, owner ed25519.PublicKey, found func(wire.ProjectID, *Entry)) (unread int) {
	for _, id := range ids {
		if e := f.Read(id); e == nil {
			unread++
		} else if owner.Equal(e.Owner) {
			found(id, e)
		}
	}
	return unread
}

// Find implements Catalog. All projects have files here.
func (f *Files) Find(context.Context, []string, int) []wire.ProjectID { return nil }

// Stores implements Catalog. It also finds projects that people have copied from another machine, which are listed only after their first use.
func (f *Files) Stores(context.Context) (names []string, err error) {
	if dir, ok := f.Config.Files.(interface{ Directory() string }); ok {
		names, err = stores.InDirectory(dir.Directory())
	}
	names = slices.DeleteFunc(append(names, f.listed()...), func(name string) bool {
		_, isProject := ProjectOf(name)
		return !isProject
	})
	slices.Sort(names)
	return slices.Compact(names), err
}

func (f *Files) listed() (names []string) {
	for _, id := range f.Disk.Projects() {
		names = append(names, StoreName(id))
	}
	slices.Sort(names)
	return names
}

// WithStore lists the projects that have a store in the files.
func (f *Files) WithStore() []wire.ProjectID {
	return slices.DeleteFunc(f.Disk.Projects(), func(id wire.ProjectID) bool { return !mayHaveStore(f.Config.Files, id) })
}

// mayHaveStore returns false only if the files are known to lack a project's store. Opening the store reports any other error.
func mayHaveStore(files persist.Files, id wire.ProjectID) bool {
	here, err := persist.Exists(files, StoreName(id))
	return here || err != nil
}

// Backup implements Catalog.
func (f *Files) Backup(ctx context.Context, w *backup.Writer, open func(wire.ProjectID) (wire.ProjectID, error)) error {
	copied, err := stores.CopyFiles(ctx, w, &f.group, f.Config.Files, f.listed, func(store string) (register string, err error) {
		id, _ := ProjectOf(store)
		named, err := open(id)
		return storeKeyName(named), err
	})
	keep := func(name string) {
		raw, rerr := readFile(f.Config.Files, name, maxInfoFile)
		if err = cmp.Or(err, rerr); raw != nil {
			w.Files = append(w.Files, backup.File{Name: name, Content: raw})
		}
	}
	var list []byte
	for _, store := range copied {
		id, _ := ProjectOf(store)
		list = append(list, id[:]...)
		keep(BranchFile(id))
	}
	if len(list) > 0 {
		w.Files = append(w.Files, backup.File{Name: ListFile, Content: list})
	}
	keep(InfoFile)
	return err
}

// Known implements Catalog.
func (f *Files) Known(_ context.Context, id wire.ProjectID) (bool, error) {
	return persist.Exists(f.Config.Files, StoreName(id))
}

// CheckRoom implements Catalog.
func (f *Files) CheckRoom(_ context.Context, id wire.ProjectID) error { return f.Disk.checkRoom(id) }

// Locate implements Catalog. A store begins in a branch only in the mode Branch. Otherwise the machine's host could deliver an old deployment to
// the empty store of a branch.
func (f *Files) Locate(ctx context.Context, id wire.ProjectID, mode Mode) (wire.ProjectID, error) {
	there, err := f.Known(ctx, id)
	switch {
	case err != nil:
		return id, err
	case there:
		return NamedInFiles(f.Config.Files, id)
	case mode == Existing:
		return id, persist.ErrNotFound
	case mode == Branch:
		branch := newBranch()
		return BranchOf(id, branch), replaceFile(f.Config.Files, BranchFile(id), branch)
	}
	branch, err := readFile(f.Config.Files, BranchFile(id), branchSize)
	if branch != nil { // of a store that is gone, or never came to be
		err = ErrElsewhere
	}
	return id, err
}

// BranchFile names the file with a project's branch.
func BranchFile(id wire.ProjectID) string { return StoreName(id) + ".branch" }

// NamedInFiles is Locate for a store that is in the files.
func NamedInFiles(files persist.Files, id wire.ProjectID) (wire.ProjectID, error) {
	branch, err := readFile(files, BranchFile(id), branchSize)
	if branch != nil && len(branch) != branchSize {
		err = fmt.Errorf("%w: %s has %d bytes", wire.ErrFormat, BranchFile(id), len(branch))
	}
	return BranchOf(id, branch), err
}

// SetBranch writes the file of a branch, or removes it for nil.
func SetBranch(files persist.Files, id wire.ProjectID, branch []byte) error {
	if branch == nil {
		return RemoveFile(files, BranchFile(id))
	}
	return replaceFile(files, BranchFile(id), branch)
}

// Options implements Catalog.
func (f *Files) Options(id, named wire.ProjectID, files persist.Files) persist.Options {
	o := f.StoreOptions(StoreName(id), named)
	o.Files, o.Group = files, &f.group
	return o
}

// Fits implements Catalog. The Disk refuses writes beyond the quotas.
func (f *Files) Fits(context.Context, wire.ProjectID, *Grant, *persist.Tx) error { return nil }

// Closed implements Catalog.
func (f *Files) Closed(wire.ProjectID, *Grant, *persist.Map) {}

// Attended implements Catalog. No other host needs to know.
func (f *Files) Attended(context.Context, wire.ProjectID) bool { return true }

// Images implements Catalog.
func (f *Files) Images() *Images { return nil }

// Foreign reports whether this runtime has never had a project whose files are here. They belong to another runtime then.
func (f *Files) Foreign(ctx context.Context, id wire.ProjectID) bool {
	named, err := NamedInFiles(f.Config.Files, id)
	r := f.Register(named)
	return r == nil || (err == nil && stores.Unused(ctx, r))
}

// Remove removes the files of a closed project. Its entry keeps the past, and gets it before anything is gone. The store goes first, because
// the other files mean nothing without it.
func (f *Files) Remove(id wire.ProjectID, past []byte) error {
	files, last := f.Config.Files, cmp.Or(f.Read(id), &Entry{})
	last.Past = past
	err := f.Write(id, last)
	if err == nil {
		err = persist.Remove(files, StoreName(id))
	}
	if err == nil {
		err = errors.Join(RemoveFile(files, ImageFile(id)), SetBranch(files, id, nil), f.Write(id, &Entry{Past: past}))
	}
	quota, aerr := f.Disk.Admit(id)
	if aerr == nil {
		quota.Abandon()
	}
	return errors.Join(err, aerr)
}

// readFile returns a small file, or nil if there is none.
func readFile(files persist.Files, name string, most int64) ([]byte, error) {
	f, err := files.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	if size > most {
		return nil, fmt.Errorf("%w: %s has %d bytes", wire.ErrFormat, name, size)
	}
	raw := make([]byte, size)
	if _, err := f.ReadAt(raw, 0); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return raw, nil
}

// replaceFile writes a small file. A crash or a full disk leaves the old one or the new one.
func replaceFile(files persist.Files, name string, content []byte) error {
	f, err := files.Create(name + ".new")
	if err != nil {
		return err
	}
	_, err = f.WriteAt(content, 0)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return errors.Join(files.Rename(name+".new", name), files.Sync())
}

// RemoveFile removes a file that may not be there.
func RemoveFile(files persist.Files, name string) error {
	r, ok := files.(persist.Remover)
	if !ok {
		return persist.ErrNoRemover
	}
	if err := r.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
