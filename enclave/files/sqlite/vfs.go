package sqlite

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/ncruces/go-sqlite3"
	"github.com/ncruces/go-sqlite3/util/vfsutil"
	"github.com/ncruces/go-sqlite3/vfs"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
)

// VFS returns fsys as an SQLite VFS, for programs that open connections without [Open]. Register it under a name with
// vfs.Register, and then open "file:orders.db?vfs=NAME".
//
// Such a connection reads the rollback register whenever it locks the database. With a write-ahead log or locking_mode=exclusive it
// keeps its lock, so call [persist.Map.Confirm] before each transaction, or use Open.
func VFS(fsys *files.FS) vfs.VFS {
	adapter := newAdapter(fsys)
	adapter.confirmsAtLock.Store(true)
	return adapter
}

// vfsAdapter implements SQLite's VFS interface on a files.FS.
type vfsAdapter struct {
	fs             *files.FS   // reads the rollback register only once
	confirmed      *files.FS   // the same file system, for confirm
	confirmsAtLock atomic.Bool // the program has a connection that is not a confirmingConn

	syncSeen atomic.Bool // SQLite has synced a database, so it does not run with synchronous=off

	mu        sync.Mutex
	openFiles int              // number of open files
	onUnused  func()           // if set, it is called once no file is open
	noSync    map[string]*file // databases with file.noSync set, by the names of their journals
	leftover  map[string]bool  // names of leftover journals (from a crash or a failed commit) that were closed without being written
}

// noteJournalClosed records whether a journal was a leftover one when it was closed. Delete needs to know that.
func (a *vfsAdapter) noteJournalClosed(journal string, leftover bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.leftover == nil {
		a.leftover = map[string]bool{}
	}
	delete(a.leftover, journal)
	if leftover {
		a.leftover[journal] = true
	}
}

// setNoSync sets or clears f.noSync, and records it for Delete under the name of the database's journal.
func (a *vfsAdapter) setNoSync(f *file, noSync bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.noSync == nil {
		a.noSync = map[string]*file{}
	}
	f.noSync = noSync
	if noSync {
		a.noSync[f.Name()+"-journal"] = f
	} else {
		delete(a.noSync, f.Name()+"-journal")
	}
}

// deleteMaySync reports whether Delete may wait for the deletion of a journal to become durable. It may not if the journal is
// a leftover one, or if the database's writer has noSync set. deleteMaySync also clears the journal's entry in a.leftover.
func (a *vfsAdapter) deleteMaySync(journal string) bool {
	a.mu.Lock()
	noSyncDB := a.noSync[journal]
	leftover := a.leftover[journal]
	delete(a.leftover, journal)
	a.mu.Unlock()

	if leftover {
		return false
	}
	return noSyncDB == nil || !noSyncDB.locks.isWriter(noSyncDB)
}

// addOpenFiles adds n, which may be negative, to the number of open files. If none is open then, it calls onUnused.
func (a *vfsAdapter) addOpenFiles(n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.openFiles += n
	if a.openFiles == 0 && a.onUnused != nil {
		a.onUnused()
		a.onUnused = nil
	}
}

// whenUnused calls fn as soon as no file is open. That can be later than sql.DB.Close, because connections that are in use
// outlive it.
func (a *vfsAdapter) whenUnused(fn func()) {
	a.mu.Lock()
	a.onUnused = fn
	a.mu.Unlock()
	a.addOpenFiles(0) // calls fn if no file is open now
}

// FullPathname converts a name, with or without a leading slash, to a path of io/fs.
func (a *vfsAdapter) FullPathname(name string) (string, error) {
	full := strings.TrimPrefix(path.Clean("/"+name), "/")
	if full == "" || !fs.ValidPath(full) {
		return "", sqlite3.CANTOPEN_FULLPATH
	}
	return full, nil
}

// OpenFilename is like Open. If the file is a database's journal, it also links the two, and detects a leftover journal.
func (a *vfsAdapter) OpenFilename(name *vfs.Filename, flags vfs.OpenFlag) (vfs.File, vfs.OpenFlag, error) {
	f, flags, err := a.Open(name.String(), flags)
	if err != nil || flags&vfs.OPEN_MAIN_JOURNAL == 0 {
		return f, flags, err
	}
	db, ok := vfsutil.UnwrapFile[*file](name.DatabaseFile())
	if !ok {
		return f, flags, nil
	}

	journal := f.(*file)
	journal.database = db
	db.journal = journal
	size, err := journal.Size()
	journal.neededForRecovery = err != nil || size > 0 // if the size is unknown, assume that it has contents
	journal.leftover = journal.neededForRecovery       // a journal that has contents when it is opened is a leftover one
	return f, flags, nil
}

// Open opens a database or a journal. If name is empty, it opens a temporary file, which SQLite uses for data that does not
// fit into its cache.
func (a *vfsAdapter) Open(name string, flags vfs.OpenFlag) (vfs.File, vfs.OpenFlag, error) {
	if name == "" {
		f, err := a.fs.Temp()
		if err != nil {
			return nil, flags, toSQLiteError(err, sqlite3.CANTOPEN)
		}
		out, err := newFile(a, f, flags)
		return out, flags, err
	}
	osFlags := os.O_RDWR
	if flags&vfs.OPEN_READONLY != 0 {
		osFlags = os.O_RDONLY
	}
	if flags&vfs.OPEN_CREATE != 0 {
		osFlags |= os.O_CREATE
	}
	if flags&vfs.OPEN_EXCLUSIVE != 0 {
		osFlags |= os.O_EXCL
	}
	f, err := a.fs.OpenFile(name, osFlags, 0o600)
	if err != nil {
		if errors.Is(err, syscall.EISDIR) {
			return nil, flags, vfs.SystemError(err, sqlite3.CANTOPEN_ISDIR)
		}
		return nil, flags, toSQLiteError(err, sqlite3.CANTOPEN)
	}
	if flags&vfs.OPEN_DELETEONCLOSE != 0 {
		if err := a.fs.Remove(name); err != nil {
			return nil, flags, errors.Join(err, f.Close())
		}
	}
	out, err := newFile(a, f, flags)
	return out, flags, err
}

// Delete removes a journal. That is the commit point of a transaction, so the removal either becomes durable or does not
// happen. This holds even if SQLite does not ask for a sync. The exceptions are a database that runs with synchronous=off,
// and the cases that deleteMaySync describes.
func (a *vfsAdapter) Delete(name string, sync bool) error {
	remove := a.fs.Remove
	if a.deleteMaySync(name) && (sync || a.syncSeen.Load()) {
		remove = a.fs.RemoveSync
	}
	err := remove(name)
	if errors.Is(err, fs.ErrNotExist) {
		return sqlite3.IOERR_DELETE_NOENT
	}
	return toSQLiteError(err, sqlite3.IOERR_DELETE)
}

func (a *vfsAdapter) Access(name string, _ vfs.AccessFlag) (bool, error) {
	_, err := a.fs.Stat(name)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return false, nil
	}
	return err == nil, toSQLiteError(err, sqlite3.IOERR_ACCESS)
}

// toSQLiteError attaches an SQLite result code to err, or returns nil if err is nil. For persist.ErrTooLarge it uses
// SQLITE_FULL instead of code, because that is what SQLite's callers check for.
func toSQLiteError[T interface{ ~uint8 | ~uint16 }](err error, code T) error {
	if errors.Is(err, persist.ErrTooLarge) {
		return vfs.SystemError(err, sqlite3.FULL)
	}
	return vfs.SystemError(err, code)
}
