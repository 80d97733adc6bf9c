package bolt

import (
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/raftstore"
)

// MaxRecord is the maximum size of an encrypted record, in bytes.
const MaxRecord = raftstore.MaxEntry + 4096

const (
	fileName    = "archive.bolt"
	lockTimeout = 2 * time.Second // how long to wait for a database that another process has open

	// Append syncs by itself once the buffered records reach one of these limits.
	maxPendingBytes   = 1 << 20
	maxPendingRecords = 1024
)

var (
	// ErrExists means that this server id already has an archive, which belongs to another boot. It matches fs.ErrExist.
	ErrExists = fmt.Errorf("archive/bolt: the directory for this server id already exists (%w); each boot needs a new id", fs.ErrExist)
	// ErrRecordSize is returned for an empty or oversized record.
	ErrRecordSize = fmt.Errorf("archive/bolt: a record must have 1 to %d bytes", MaxRecord)
	// ErrClosed means that the archive is closed.
	ErrClosed = errors.New("archive/bolt: closed")
)

// Archive writes the records of one boot. It implements raftstore.Archive, and is not safe for concurrent use.
type Archive struct {
	db           *raftboltdb.BoltStore
	next         uint64 // key of the next record, starting at 1
	cut          uint64 // key of the first record after the last Cut
	oldest       uint64 // key of the first record that has not been dropped
	pending      []*raft.Log
	pendingBytes int   // total size of the records in pending
	err          error // the first failure is final
}

var _ raftstore.Archive = (*Archive)(nil)

// Create creates the directory root/<server id>, which must not exist, and a database in it.
func Create(root string, id raftstore.ServerID) (*Archive, error) {
	if id.IsZero() {
		return nil, fmt.Errorf("archive/bolt: the server id is zero")
	}
	if err := durable.MkdirAll(root, 0o700); err != nil {
		return nil, fmt.Errorf("archive/bolt: %w", err)
	}
	dir := filepath.Join(root, id.String())
	err := durable.Mkdir(dir, 0o700)
	if errors.Is(err, os.ErrExist) {
		return nil, ErrExists
	}
	if err != nil {
		return nil, fmt.Errorf("archive/bolt: %w", err)
	}

	db, err := raftboltdb.New(raftboltdb.Options{
		Path:                    filepath.Join(dir, fileName),
		MsgpackUseNewTimeFormat: true,
		BoltOptions:             &bbolt.Options{Timeout: lockTimeout},
	})
	if err != nil {
		return nil, fmt.Errorf("archive/bolt: %w", err)
	}
	if err := durable.SyncDir(dir); err != nil {
		return nil, fmt.Errorf("archive/bolt: %w", errors.Join(err, db.Close()))
	}
	return &Archive{db: db, next: 1, cut: 1, oldest: 1}, nil
}

// Append buffers a record. The record is durable after the next Sync.
func (a *Archive) Append(record []byte) error {
	if a.err != nil {
		return a.err
	}
	if len(record) == 0 || len(record) > MaxRecord {
		a.err = ErrRecordSize
		return a.err
	}
	a.pending = append(a.pending, &raft.Log{Index: a.next, Data: append([]byte(nil), record...)})
	a.next++
	a.pendingBytes += len(record)
	if a.pendingBytes >= maxPendingBytes || len(a.pending) >= maxPendingRecords {
		return a.Sync()
	}
	return nil
}

// Sync commits all buffered records in one transaction.
func (a *Archive) Sync() error {
	if a.err != nil || len(a.pending) == 0 {
		return a.err
	}
	if err := a.db.StoreLogs(a.pending); err != nil {
		a.err = fmt.Errorf("archive/bolt: %w", err)
		return a.err
	}
	clear(a.pending)
	a.pending = a.pending[:0]
	a.pendingBytes = 0
	return nil
}

// Cut marks the current end of the archive as the position up to which Drop removes records.
func (a *Archive) Cut() error {
	if err := a.Sync(); err != nil { // without this Sync, a record from before the cut could be written after a Drop
		return err
	}
	a.cut = a.next
	return nil
}

// Drop deletes the records before the last Cut. The file does not shrink, but bbolt reuses the freed pages.
//
// If a write fails, for example on a full disk, bbolt rolls the transaction back and the archive remains usable. Any other
// failure is final, because the kernel's cache may then hold a new meta page that never reached the disk. The new meta page
// lists pages as free that the old one, which is still on disk, refers to. The next commit would overwrite those pages before
// its own meta page is durable.
func (a *Archive) Drop() error {
	if a.err != nil {
		return a.err
	}
	if a.oldest == a.cut {
		return nil
	}
	if err := a.db.DeleteRange(a.oldest, a.cut-1); err != nil {
		failed := fmt.Errorf("archive/bolt: %w", err)
		pathErr, ok := errors.AsType[*fs.PathError](err)
		rolledBack := ok && pathErr.Op == "write"
		if !rolledBack {
			a.err = failed
		}
		return failed
	}
	a.oldest = a.cut
	return nil
}

// Close closes the database. Records that were not synced are lost.
func (a *Archive) Close() error {
	if a.db == nil {
		return nil
	}
	err := a.db.Close()
	a.db = nil
	if a.err == nil {
		a.err = ErrClosed
	}
	return err
}

// Records iterates over the records of the archive in dir, which is root/<server id>. It is for recovery and tests. The records
// are untrusted input until a raftstore.Opener has authenticated them. The iteration ends after an error.
//
// A hostile file can crash the process that reads it. Call Records only outside an enclave, and in a separate process if others
// depend on the current one.
func Records(dir string) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		db, err := raftboltdb.New(raftboltdb.Options{
			Path:        filepath.Join(dir, fileName),
			BoltOptions: &bbolt.Options{ReadOnly: true, Timeout: lockTimeout},
		})
		if err != nil {
			yield(nil, fmt.Errorf("archive/bolt: %w", err))
			return
		}
		defer db.Close()
		first, err := db.FirstIndex()
		if err != nil {
			yield(nil, fmt.Errorf("archive/bolt: %w", err))
			return
		}
		last, err := db.LastIndex()
		if err != nil {
			yield(nil, fmt.Errorf("archive/bolt: %w", err))
			return
		}
		for i := max(first, 1); i <= last; i++ { // first and last are both 0 in an empty database
			var l raft.Log
			if err := db.GetLog(i, &l); err != nil {
				yield(nil, fmt.Errorf("archive/bolt: record %d: %w", i, err))
				return
			}
			if !yield(l.Data, nil) {
				return
			}
		}
	}
}
