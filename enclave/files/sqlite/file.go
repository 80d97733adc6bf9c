package sqlite

import (
	"errors"
	"io"
	"slices"

	"github.com/ncruces/go-sqlite3"
	"github.com/ncruces/go-sqlite3/vfs"

	"github.com/claviger/claviger/enclave/files"
)

// file is a file that one connection has open: a database, a journal or a temporary file. It implements vfs.File.
type file struct {
	*files.File
	adapter *vfsAdapter
	flags   vfs.OpenFlag
	index   vfs.SharedMemory // the index of a write-ahead log, or nil; see SharedMemory

	locks       *locks        // shared by all connections to the database; nil unless the file is a database
	level       vfs.LockLevel // the lock that this connection holds
	seenCommits uint64        // the value of locks.commits that this connection last saw
	joint       *jointTx      // the Map transaction that the file currently takes part in, or nil

	journal  *file // for a database, its open journal
	database *file // for a journal, its database

	// The state of a journal.
	neededForRecovery bool // recovery from a crash would need its contents
	leftover          bool // a crash or a failed commit left it behind, and it has not been written since
	syncDeferred      bool // the sync of its database is deferred until the journal ends; see Sync

	// noSync is set on a database that must not wait for a commit of the file system; see useMemoryJournal. While it is set,
	// SQLite can end no journal but a leftover one, and the end of a leftover journal need not be durable.
	noSync bool

	inBatch    bool         // between BeginAtomicWrite and the commit or rollback of the batch
	parts      []files.Part // the writes of the batch
	batchBytes int          // their total size
}

var (
	_ vfs.FileLockState        = (*file)(nil)
	_ vfs.FileBatchAtomicWrite = (*file)(nil)
	_ vfs.FileSharedMemory     = (*file)(nil)
)

func newFile(adapter *vfsAdapter, f *files.File, flags vfs.OpenFlag) (*file, error) {
	out := &file{File: f, adapter: adapter, flags: flags}
	if flags&vfs.OPEN_MAIN_DB != 0 {
		var ok bool
		out.locks, ok = f.Shared(newLocks).(*locks)
		if !ok {
			return nil, vfs.SystemError(errors.Join(errInTransaction, f.Close()), sqlite3.CANTOPEN)
		}
		out.index = sharedIndex(out.locks, flags)
		out.locks.catchUp(out) // a new connection has no cached pages that could be outdated
	}
	adapter.addOpenFiles(1)
	return out, nil
}

// SharedMemory returns the memory in which connections share the index of a write-ahead log, or nil. See the package
// documentation.
func (f *file) SharedMemory() vfs.SharedMemory { return f.index }

func (f *file) Close() error {
	if f.index != nil {
		_ = f.index.Close()
	}
	_ = f.Unlock(vfs.LOCK_NONE)
	if f.database != nil {
		f.database.journal = nil
		f.adapter.noteJournalClosed(f.Name(), f.leftover)
	}
	defer f.adapter.addOpenFiles(-1)
	return toSQLiteError(f.File.Close(), sqlite3.IOERR_CLOSE)
}

func (f *file) ReadAt(p []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(p, off)
	readsChangeCounter := f.locks != nil && off == changeCounterOffset && len(p) == changeCounterSize
	if err == nil && readsChangeCounter && f.locks.catchUp(f) { // the connection has missed a commit
		p[0] ^= 0xff // make SQLite drop its page cache
	}
	if err == io.EOF {
		return n, err
	}
	return n, toSQLiteError(err, sqlite3.IOERR_READ)
}

// SQLite reads this range of the database header, which begins with the file change counter, to detect whether another
// connection has changed the database and so outdated its page cache.
//
// The library is built with both SQLITE_ENABLE_ATOMIC_WRITE and SQLITE_ENABLE_BATCH_ATOMIC_WRITE. With that combination, a
// commit without a journal does not update the counter. So locks.commits counts those commits instead, and ReadAt returns
// an altered counter to a connection that has missed one.
const (
	changeCounterOffset = 24
	changeCounterSize   = 16
)

func (f *file) WriteAt(p []byte, off int64) (int, error) {
	f.neededForRecovery = true
	f.leftover = false
	if f.syncDeferred && off == 0 {
		// With journal_mode=persist, SQLite ends a journal by overwriting its header.
		err := f.Commit([]files.Part{{Data: p}})
		return len(p), f.noteJournalEnded(err, sqlite3.IOERR_WRITE)
	}
	if !f.inBatch {
		n, err := f.File.WriteAt(p, off)
		return n, toSQLiteError(f.joint.recordWriteError(err), sqlite3.IOERR_WRITE)
	}
	f.batchBytes += len(p)
	if f.batchBytes > files.MaxAtomic {
		return 0, sqlite3.IOERR_WRITE // SQLite falls back to a journal
	}
	f.parts = append(f.parts, files.Part{Offset: off, Data: slices.Clone(p)})
	return len(p), nil
}

func (f *file) Truncate(size int64) error {
	if f.syncDeferred {
		return f.noteJournalEnded(f.TruncateSync(size), sqlite3.IOERR_TRUNCATE)
	}
	return toSQLiteError(f.joint.recordWriteError(f.File.Truncate(size)), sqlite3.IOERR_TRUNCATE)
}

// noteJournalEnded records that the journal has ended durably, if err is nil. It returns err as an SQLite error.
func (f *file) noteJournalEnded(err error, code sqlite3.ExtendedErrorCode) error {
	if err == nil {
		f.neededForRecovery = false
		f.syncDeferred = false
	}
	return toSQLiteError(err, code)
}

func (f *file) Size() (int64, error) {
	i, err := f.Stat()
	if err != nil {
		return 0, toSQLiteError(err, sqlite3.IOERR_FSTAT)
	}
	return i.Size(), nil
}

// Sync makes all changes to the file system durable, except where that can be deferred or is not needed.
//
// To commit, SQLite syncs the database and then ends the journal, by deleting it, truncating it or overwriting its header.
// Only that last step commits the transaction. The file system makes changes durable in order, so Sync defers the
// database's sync until the journal ends. Both then need a single transaction of the Map, and the journal's contents
// usually never reach the Map. The journal ends only if that transaction succeeds, so SQLite rolls back a failed commit.
//
// A leftover journal is not synced before SQLite plays it back, and its end need not be durable either. After a crash, it
// would simply be played back again.
func (f *file) Sync(vfs.SyncFlag) error {
	if f.leftover || f.noSync {
		return nil
	}
	if j := f.journal; j != nil && j.leftover {
		return nil
	}
	if f.locks != nil {
		f.adapter.syncSeen.Store(true)
	}
	if j := f.journal; j != nil && j.neededForRecovery {
		j.syncDeferred = true
		return nil
	}
	f.neededForRecovery = false
	f.syncDeferred = false
	return toSQLiteError(f.File.Sync(), sqlite3.IOERR_FSYNC)
}

// SectorSize returns the size of the unit in which the file system stores a file's data.
func (f *file) SectorSize() int { return 4096 }

// DeviceCharacteristics reports to SQLite that writes are atomic and ordered across a crash, and that it can commit without
// a journal.
func (f *file) DeviceCharacteristics() vfs.DeviceCharacteristic {
	return vfs.IOCAP_BATCH_ATOMIC | vfs.IOCAP_SEQUENTIAL | vfs.IOCAP_SAFE_APPEND |
		vfs.IOCAP_POWERSAFE_OVERWRITE | vfs.IOCAP_SUBPAGE_READ
}

// BeginAtomicWrite starts a batch of writes, which CommitAtomicWrite or RollbackAtomicWrite ends. SQLite uses a batch to
// commit a transaction of up to files.MaxAtomic bytes without a journal.
func (f *file) BeginAtomicWrite() error {
	f.inBatch = true
	f.parts = nil
	f.batchBytes = 0
	return nil
}

func (f *file) CommitAtomicWrite() error {
	err := f.Commit(f.parts)
	f.inBatch = false
	f.parts = nil
	if err == nil && f.locks != nil {
		f.locks.countCommit(f)
	}
	return toSQLiteError(err, sqlite3.IOERR_COMMIT_ATOMIC)
}

func (f *file) RollbackAtomicWrite() error {
	f.inBatch = false
	f.parts = nil
	return nil
}

func (f *file) LockState() vfs.LockLevel { return f.level }
