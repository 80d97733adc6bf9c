package node

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/file"
)

const archiveRetryPause = time.Second

// archiveMaker creates the archive (the encrypted copy of the Raft log on disk) of this boot, that is, of this run of the
// node. A joiner creates its archive just before a leader admits it. If the archive were created earlier, each refused boot
// would leave an empty one behind. If it were created later, a boot with a broken disk could take the node's place in the
// cluster from the older boot.
type archiveMaker struct {
	cfg *Config
	id  raftstore.ServerID
	log *slog.Logger

	newest atomic.Pointer[file.Archive] // the archive file that was created last; nil if Config.Archive is set

	mu       sync.Mutex
	dirsUsed int
	prepared raftstore.Archive
	taken    bool  // a store has taken an archive, or the maker is closed
	err      error // result of the last prepareArchive
	failedAt time.Time
}

// prepareArchive creates the store's archive if it does not exist yet, and checks that the archive is still writable.
func (a *archiveMaker) prepareArchive() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.taken {
		return nil
	}
	if a.err != nil && time.Since(a.failedAt) < archiveRetryPause {
		return a.err
	}
	a.err = a.createAndSync()
	if a.err != nil {
		a.closePrepared()
		a.failedAt = time.Now()
		a.log.Error("NO ARCHIVE: this node cannot write its log, and cannot be admitted until it can", "reason", a.err)
	}
	return a.err
}

// createAndSync creates the prepared archive if there is none, and syncs it. The caller holds mu.
func (a *archiveMaker) createAndSync() error {
	if a.prepared == nil {
		archive, err := a.createArchive()
		if err != nil {
			return err
		}
		a.prepared = archive
	}
	return a.prepared.Sync()
}

// lastError returns the error of the last attempt to prepare an archive. It returns nil while an attempt runs.
func (a *archiveMaker) lastError() error {
	if !a.mu.TryLock() { // a disk may hang
		return nil
	}
	defer a.mu.Unlock()
	return a.err
}

func (a *archiveMaker) closePrepared() {
	if a.prepared != nil {
		a.prepared.Close()
		a.prepared = nil
	}
}

// takeArchive returns a fresh archive, which the caller closes.
func (a *archiveMaker) takeArchive() (raftstore.Archive, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	ready := a.prepared
	a.prepared = nil
	a.taken = true
	if ready != nil {
		return ready, nil
	}
	return a.createArchive()
}

func (a *archiveMaker) close() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.closePrepared()
	a.taken = true
}

// createArchive creates an archive in a new directory. Each boot has its own directory in DataDir. If an archive or store
// could not be opened, the next attempt uses a subdirectory.
func (a *archiveMaker) createArchive() (raftstore.Archive, error) {
	dir := a.cfg.DataDir
	a.dirsUsed++
	if a.dirsUsed > 1 {
		dir = filepath.Join(dir, fmt.Sprintf("attempt-%d", a.dirsUsed))
	}
	if a.cfg.Archive != nil {
		return a.cfg.Archive(dir, a.id)
	}
	archive, err := file.Create(dir, a.id)
	a.newest.Store(archive)
	return archive, err
}
