package remote

import (
	"context"
	"iter"

	core "github.com/claviger/claviger/internal/core/remote"
)

// These names are defined in internal/core/remote, so that the key node can use them without the rest of this package.

// Options of a client. The zero value is complete.
type Options = core.Options

// Archive writes one boot's records to a server. It implements
// raftstore.Archive and is for one goroutine at a time. The first failure is
// final: nothing is ever sent again.
type Archive = core.Archive

// Create asks the server at address (host:port) for a new archive. ErrExists
// says that the name has one. Ctx and the timeout bound the call.
func Create(ctx context.Context, address string, name Name, o Options) (*Archive, error) {
	return core.Create(ctx, address, name, o)
}

// Records reads an archive from the server at address, for recovery. Whatever
// it yields is attacker input until a raftstore.Opener has opened it; after an
// error it ends. One batch is in memory at a time. A record is the caller's to keep.
func Records(ctx context.Context, address string, name Name, o Options) iter.Seq2[[]byte, error] {
	return core.Records(ctx, address, name, o)
}

// List asks the server which archives it says it has, up to MaxList.
func List(ctx context.Context, address string, o Options) ([]Name, error) {
	return core.List(ctx, address, o)
}

// Directory is a Backend below one directory: the first attempt of a server id
// in Root/<server id>, later ones in Root/attempt-<n>/<server id>, as nodes with
// disks of their own lay them out. It reads directories and is for the host's side.
// List and Dir need the Root only.
type Directory = core.Directory

// Split is the reverse of Dir: the Root below which the archive in dir lies, and
// its name. It is not ok for a path that is no archive's.
func Split(dir string) (root string, name Name, ok bool) { return core.Split(dir) }

var (
	// ErrExists says that this name already has an archive: it belongs to another boot. It is an fs.ErrExist.
	ErrExists = core.ErrExists
	// ErrMissing says that the server has no such archive.
	ErrMissing = core.ErrMissing
	// ErrBusy says that the archive is being written, so it cannot be read, or that the server has too many connections.
	ErrBusy = core.ErrBusy
	// ErrRecordSize refuses an empty or oversized record.
	ErrRecordSize = core.ErrRecordSize
	// ErrClosed says that the archive is closed.
	ErrClosed = core.ErrClosed
)

// ServerError is what the server says went wrong there. Its text is the host's
// and means nothing to a program; a full disk also is a syscall.ENOSPC.
type ServerError = core.ServerError

const (
	// MaxRecord bounds one sealed record in bytes.
	MaxRecord = core.MaxRecord
	// MaxList bounds the archives that one server lists.
	MaxList = core.MaxList
)

// ErrProtocol says that the other side broke the protocol: a malformed, oversized
// or unexpected frame, or a count that is not what was sent.
var ErrProtocol = core.ErrProtocol

// Name is one archive of a server: a boot may need more than one attempt, and
// each has its own.
type Name = core.Name
