package main

import (
	"context"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/bolt"
	"github.com/claviger/claviger/raftstore/archive/file"
	"github.com/claviger/claviger/raftstore/archive/remote"
)

const (
	boltFile       = "archive.bolt" // the database in an archive of package bolt
	fullDiskRetry  = 250 * time.Millisecond
	fullDiskNotice = time.Minute // between two log lines about a write that waits
)

// backend returns the server's storage. It creates archives of the configured kind, and reads both kinds, because a recovery may
// need archives from before the setting or its default changed. Writes wait for disk space until ctx ends.
func (c *Config) backend(ctx context.Context, log *slog.Logger) remote.Directory {
	readers := make(chan struct{}, maxReaders)
	return remote.Directory{
		Root: c.Data,
		Make: func(root string, id raftstore.ServerID) (raftstore.Archive, error) {
			if c.Archive == kindBolt {
				return createBolt(root, id)
			}
			archive, err := file.Create(root, id)
			if err != nil {
				return nil, err
			}
			archive.OnFull = waitForSpace(ctx, log)
			return archive, nil
		},
		Read: func(ctx context.Context, dir string) iter.Seq2[[]byte, error] {
			if _, err := os.Stat(filepath.Join(dir, boltFile)); os.IsNotExist(err) {
				return file.Records(dir)
			}
			return boltRecords(ctx, dir, readers)
		},
	}
}

func createBolt(root string, id raftstore.ServerID) (raftstore.Archive, error) {
	archive, err := bolt.Create(root, id)
	if err != nil {
		return nil, err // not archive: a nil pointer in the interface would look like an archive
	}
	return archive, nil
}

// waitForSpace returns the OnFull function for one archive. A node waits for a slow write, but stops serving after a failed one.
func waitForSpace(ctx context.Context, log *slog.Logger) func(int) bool {
	var loggedAt time.Time
	return func(int) bool {
		if time.Since(loggedAt) >= fullDiskNotice {
			loggedAt = time.Now()
			log.Error("the disk is full, so a node is waiting for its write; free some space, and do not restart this server")
		}
		return pause.For(ctx, fullDiskRetry) == nil
	}
}

// boltRecords reads a database in a child process. The capacity of readers limits the number of these processes.
func boltRecords(ctx context.Context, dir string, readers chan struct{}) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		select {
		case readers <- struct{}{}:
			defer func() { <-readers }()
		default:
			yield(nil, remote.ErrBusy)
			return
		}
		self, err := os.Executable()
		if err != nil {
			yield(nil, err)
			return
		}
		records := recordsFromProcess(ctx, maxReaderIdle, self, "read-bolt", dir)
		records(yield)
	}
}
