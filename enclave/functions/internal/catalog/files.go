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
	"github.com/claviger/claviger/internal/workload/stores"
)

// Files is the catalog of a host that keeps its stores in files. A host with a Table (the catalog in a shared database) also
// has a Files, for its cache of evaluated programs and for projects that have not been migrated into the database.
type Files struct {
	Config
	*EntryFiles
	Disk  *Disk
	group persist.Group // contains all open stores, for backups
}

// OpenFiles reads the list of projects, and returns the catalog.
func OpenFiles(cfg Config, keys *keyring.Ring) (*Files, error) {
	disk, err := OpenDisk(cfg.Files, cfg.MaxProjects, cfg.maxFileBytes(), cfg.DiskBytes)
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
func (f *Files) Owned(_ context.Context, owner ed25519.PublicKey, visit func(wire.ProjectID, *Entry)) (unread int, _ error) {
	return f.OwnedAmong(f.Disk.Projects(), owner, visit), nil
}

// OwnedAmong is like Owned, but considers only the given projects.
func (f *Files) OwnedAmong(ids []wire.ProjectID, owner ed25519.PublicKey, visit func(wire.ProjectID, *Entry)) (unread int) {
	for _, id := range ids {
		if e := f.Read(id); e == nil {
			unread++
		} else if owner.Equal(e.Owner) {
			visit(id, e)
		}
	}
	return unread
}

// Find implements Catalog. It finds nothing, because Catalog.Find leaves out the projects that have files on this host, and
// here all projects do.
func (f *Files) Find(context.Context, []string, int) []wire.ProjectID { return nil }

// Stores implements Catalog. It also searches the directory, because a project that was copied from another machine
// gets into ListFile only at its first use.
func (f *Files) Stores(context.Context) (names []string, err error) {
	if dir, ok := f.Config.Files.(interface{ Directory() string }); ok {
		names, err = stores.InDirectory(dir.Directory())
	}
	names = slices.DeleteFunc(append(names, f.listedStores()...), func(name string) bool {
		_, isProject := ProjectOf(name)
		return !isProject
	})
	slices.Sort(names)
	return slices.Compact(names), err
}

// ClaimedState implements Catalog.
func (f *Files) ClaimedState(_ context.Context, id wire.ProjectID) ([32]byte, error) {
	return persist.ClaimedState(f.Config.Files, StoreName(id))
}

func (f *Files) listedStores() (names []string) {
	for _, id := range f.Disk.Projects() {
		names = append(names, StoreName(id))
	}
	slices.Sort(names)
	return names
}

// WithStore returns the projects that have a store in the local files.
func (f *Files) WithStore() []wire.ProjectID {
	return slices.DeleteFunc(f.Disk.Projects(), func(id wire.ProjectID) bool { return !mayHaveStore(f.Config.Files, id) })
}

// mayHaveStore returns false only if it is certain that the files contain no store of the project. After an error it
// returns true, so that the attempt to open the store reports the problem.
func mayHaveStore(files persist.Files, id wire.ProjectID) bool {
	here, err := persist.Exists(files, StoreName(id))
	return here || err != nil
}

// Backup implements Catalog.
func (f *Files) Backup(ctx context.Context, w *backup.Writer, open func(wire.ProjectID) (wire.ProjectID, error)) error {
	inDirectory, err := f.Stores(ctx)
	if err != nil {
		return err
	}
	listAll := func() []string {
		return slices.Compact(slices.Sorted(slices.Values(append(f.listedStores(), inDirectory...))))
	}
	copied, err := stores.CopyFiles(ctx, w, &f.group, f.Config.Files, listAll, func(store string) (register string, err error) {
		id, _ := ProjectOf(store)
		keyID, err := open(id)
		return storeKeyName(keyID), err // a store's rollback register has the same name as its key
	})

	// addFile adds a small file to the backup if it exists. The first error is kept in err.
	addFile := func(name string) {
		raw, readErr := readFile(f.Config.Files, name, maxInfoFile)
		err = cmp.Or(err, readErr)
		if raw != nil {
			w.Files = append(w.Files, backup.File{Name: name, Content: raw})
		}
	}
	var list []byte // the backup's ListFile, which names only the projects that were copied
	for _, store := range copied {
		id, _ := ProjectOf(store)
		list = append(list, id[:]...)
		addFile(BranchFile(id))
	}
	if len(list) > 0 {
		w.Files = append(w.Files, backup.File{Name: ListFile, Content: list})
	}
	addFile(InfoFile)
	return err
}

// Known implements Catalog.
func (f *Files) Known(_ context.Context, id wire.ProjectID) (bool, error) {
	return persist.Exists(f.Config.Files, StoreName(id))
}

// CheckRoom implements Catalog.
func (f *Files) CheckRoom(_ context.Context, id wire.ProjectID) error {
	return f.Disk.checkProjectLimit(id)
}

// Locate implements Catalog. A branch is a copy of a project that was started afresh at this site; see BranchOf. Only the
// mode CreateBranch creates a store in a branch. If the mode CreateStore reused a recorded branch, the untrusted host could deliver an
// old deployment to the empty store of that branch.
func (f *Files) Locate(ctx context.Context, id wire.ProjectID, mode Mode) (wire.ProjectID, error) {
	exists, err := f.Known(ctx, id)
	switch {
	case err != nil:
		return id, err
	case exists:
		return KeyIDInFiles(f.Config.Files, id)
	case mode == MustExist:
		return id, persist.ErrNotFound
	case mode == CreateBranch:
		branch := newBranch()
		return BranchOf(id, branch), replaceFile(f.Config.Files, BranchFile(id), branch)
	}
	// The mode is CreateStore, and the project has no store.
	branch, err := readFile(f.Config.Files, BranchFile(id), branchSize)
	if err != nil {
		return id, err
	}
	if branch != nil { // the branch was recorded for a store that is gone, or was never created
		return id, ErrElsewhere
	}
	return id, nil
}

// BranchFile returns the name of the file that holds a project's branch.
func BranchFile(id wire.ProjectID) string { return StoreName(id) + ".branch" }

// KeyIDInFiles returns the key id of a store that exists in the files.
func KeyIDInFiles(files persist.Files, id wire.ProjectID) (wire.ProjectID, error) {
	branch, err := readFile(files, BranchFile(id), branchSize)
	if branch != nil && len(branch) != branchSize {
		err = fmt.Errorf("%w: %s has %d bytes", wire.ErrFormat, BranchFile(id), len(branch))
	}
	return BranchOf(id, branch), err
}

// SetBranch writes a project's branch file, or removes it if branch is nil.
func SetBranch(files persist.Files, id wire.ProjectID, branch []byte) error {
	if branch == nil {
		return RemoveFile(files, BranchFile(id))
	}
	return replaceFile(files, BranchFile(id), branch)
}

// Options implements Catalog.
func (f *Files) Options(id, keyID wire.ProjectID, files persist.Files) persist.Options {
	o := f.StoreOptions(StoreName(id), keyID)
	o.Files = files
	o.Group = &f.group
	return o
}

// Fits implements Catalog. It checks nothing, because the Disk refuses writes that exceed the quotas.
func (f *Files) Fits(context.Context, wire.ProjectID, *Grant, *persist.Tx) error { return nil }

// Closed implements Catalog.
func (f *Files) Closed(wire.ProjectID, *Grant, *persist.Map) {}

// Attended implements Catalog. It returns true, because there is no other host that would have to know about the jobs.
func (f *Files) Attended(context.Context, wire.ProjectID) bool { return true }

// Images implements Catalog.
func (f *Files) Images() *Images { return nil }

// Foreign reports whether a project's files belong to another runtime. It assumes so if this runtime has never used the
// project's rollback register. On a host without registers it always returns true.
func (f *Files) Foreign(ctx context.Context, id wire.ProjectID) bool {
	keyID, err := KeyIDInFiles(f.Config.Files, id)
	r := f.ClusterRegister(keyID)
	if r == nil {
		return true
	}
	return err == nil && stores.Unused(ctx, r)
}

// Remove removes the files of a closed project. Only its catalog entry remains, which keeps historyEnd, the end of the
// project's history, in Entry.Past.
func (f *Files) Remove(id wire.ProjectID, historyEnd []byte) error {
	removeErr := f.removeFiles(id, historyEnd)

	// Update the disk usage, even if the removal has failed. Admit returns the project's part of the disk, and Abandon measures
	// the files that are left in it.
	quota, admitErr := f.Disk.Admit(id)
	if admitErr == nil {
		quota.Abandon()
	}
	return errors.Join(removeErr, admitErr)
}

// removeFiles saves historyEnd in the entry before it removes anything. Of the files, it removes the store first, because the
// others mean nothing without the store.
func (f *Files) removeFiles(id wire.ProjectID, historyEnd []byte) error {
	files := f.Config.Files
	entry := cmp.Or(f.Read(id), &Entry{})
	entry.Past = historyEnd
	if err := f.Write(id, entry); err != nil {
		return err
	}
	if err := persist.Remove(files, StoreName(id)); err != nil {
		return err
	}
	return errors.Join(
		RemoveFile(files, ImageFile(id)),
		SetBranch(files, id, nil),
		f.Write(id, &Entry{Past: historyEnd}),
	)
}

// readFile returns the content of a file of at most maxSize bytes, or nil if the file does not exist.
func readFile(files persist.Files, name string, maxSize int64) ([]byte, error) {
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
	if size > maxSize {
		return nil, fmt.Errorf("%w: %s has %d bytes", wire.ErrFormat, name, size)
	}
	raw := make([]byte, size)
	if _, err := f.ReadAt(raw, 0); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return raw, nil
}

// replaceFile replaces a small file atomically. A crash or a full disk leaves either the old content or the new one.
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

// RemoveFile removes a file. It is not an error if the file does not exist.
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
