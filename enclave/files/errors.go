package files

import (
	"errors"
	"io/fs"
	"syscall"
)

// Errors of this package. Operations on names and open files wrap what went wrong
// in an *fs.PathError. Beside those of io/fs, such as fs.ErrNotExist, they use
// the numbers that programs know from the operating system: syscall.ENOTDIR,
// EISDIR, ENOTEMPTY, ENAMETOOLONG, EFBIG and EBADF.
var (
	// ErrForeign: the Map has other data under the prefix. Choose another
	// Options.Prefix, or a Map of its own.
	ErrForeign = errors.New("files: the map holds other data under this prefix")
	// ErrVersion: a later release wrote this file system. Update the program;
	// nothing was changed.
	ErrVersion = errors.New("files: the file system has a format that this program does not know; update the program")
	// ErrCorrupt: a record is not what this package writes. The Map authenticates
	// its contents, so another user of the Map wrote under the prefix.
	ErrCorrupt = errors.New("files: a record of the file system is damaged")
	// ErrInUse: this process has the file system open already. Use that FS: two
	// would undo each other's changes.
	ErrInUse = errors.New("files: the file system is already open in this process")
	// ErrTaken: another process has changed the file system since this one opened
	// it. What was not synced is lost; open it again, in one process only.
	ErrTaken = errors.New("files: another process uses the file system; open it again")
	// ErrTooLarge: Commit was asked for more than MaxAtomic bytes.
	ErrTooLarge = errors.New("files: too much data for one atomic write")
	// ErrBusy: a transaction has changed the same file or directory, and does not
	// end. If it is the caller's own, the caller has to use the FS that In returned.
	ErrBusy = errors.New("files: an open transaction has changed the same file or directory; inside that transaction, use the file system returned by FS.In")
	// ErrOptions: the Options are not usable; the message names the field.
	ErrOptions = errors.New("files: invalid options")
)

// Internal signals: the operation is tried again after what they ask for.
var (
	errFull = errors.New("files: the changes in memory must be committed first")
	errCut  = errors.New("files: blocks left over from a truncation must be removed first")

	errJoint = errors.New("files: a conflicting transaction must finish first")
	errLater = errors.New("files: the space is freed only after an open transaction finishes")
)

func pathError(op, name string, err error) error {
	if err == nil {
		return nil
	}
	if p, ok := err.(*fs.PathError); ok { // of another method here; what the Map wraps stays whole
		err = p.Err
	}
	return &fs.PathError{Op: op, Path: name, Err: err}
}

// checkPath admits the paths of io/fs that are within the limits.
func checkPath(name string) error {
	if !fs.ValidPath(name) {
		return fs.ErrInvalid
	}
	if len(name) > MaxPath {
		return syscall.ENAMETOOLONG
	}
	for part := 0; part < len(name); {
		end := part
		for end < len(name) && name[end] != '/' {
			if name[end] == 0 {
				return fs.ErrInvalid
			}
			end++
		}
		if end-part > MaxName {
			return syscall.ENAMETOOLONG
		}
		part = end + 1
	}
	return nil
}
