package files

import (
	"errors"
	"io/fs"
	"syscall"
)

// Errors of this package. Operations on paths and on open files wrap their errors in an *fs.PathError. They also return
// the errors of io/fs, such as fs.ErrNotExist, and the operating system's usual error numbers: syscall.ENOTDIR, EISDIR,
// ENOTEMPTY, ENAMETOOLONG, EFBIG and EBADF.
var (
	// ErrForeign means that the Map holds other data under the prefix. Choose another Options.Prefix, or give the file
	// system a Map of its own.
	ErrForeign = errors.New("files: the map holds other data under this prefix")
	// ErrVersion means that a later software release wrote this file system. Nothing was changed. Update the program.
	ErrVersion = errors.New("files: the file system has a format that this program does not know; update the program")
	// ErrCorrupt means that a record is malformed. The Map authenticates its contents, so the cause is another user of
	// the Map that wrote under the prefix.
	ErrCorrupt = errors.New("files: a record of the file system is damaged")
	// ErrInUse means that this process already has the file system open. Use the existing FS, because two of them would
	// undo each other's changes.
	ErrInUse = errors.New("files: the file system is already open in this process")
	// ErrTaken means that another process has changed the file system since this one opened it. Changes that were not
	// synced are lost. Open the file system again, in one process only.
	ErrTaken = errors.New("files: another process uses the file system; open it again")
	// ErrTooLarge means that Commit was called with more than MaxAtomic bytes.
	ErrTooLarge = errors.New("files: too much data for one atomic write")
	// ErrBusy means that a transaction has changed the same file or directory, and did not end in time. If the caller is
	// itself running in that transaction, it must use the FS that In returned.
	ErrBusy = errors.New("files: an open transaction has changed the same file or directory; inside that transaction, use the file system returned by FS.In")
	// ErrOptions means that the Options are invalid. The message names the field.
	ErrOptions = errors.New("files: invalid options")
)

// These errors are internal signals. Each names a condition that must be met before the operation is tried again. A joint
// transaction is a transaction of a Map that also changes files; see FS.In. A sweep frees the data of removed files.
var (
	errBufferFull        = errors.New("files: the changes in memory must be committed first")
	errTruncationPending = errors.New("files: blocks left over from a truncation must be removed first")

	errWaitForJoint  = errors.New("files: a conflicting transaction must finish first")
	errSweepDeferred = errors.New("files: the space is freed only after an open transaction finishes")
)

// pathError wraps err in an *fs.PathError. It returns nil if err is nil.
func pathError(op, name string, err error) error {
	if err == nil {
		return nil
	}
	// Replace the PathError that another method of this package has added. The type assertion does not unwrap, so a
	// PathError inside an error of the Map stays intact.
	if p, ok := err.(*fs.PathError); ok {
		err = p.Err
	}
	return &fs.PathError{Op: op, Path: name, Err: err}
}

// checkPath accepts a path that is valid for io/fs, contains no zero byte, and is within MaxPath and MaxName.
func checkPath(name string) error {
	if !fs.ValidPath(name) {
		return fs.ErrInvalid
	}
	if len(name) > MaxPath {
		return syscall.ENAMETOOLONG
	}
	for start := 0; start < len(name); {
		end := start
		for end < len(name) && name[end] != '/' {
			if name[end] == 0 {
				return fs.ErrInvalid
			}
			end++
		}
		if end-start > MaxName {
			return syscall.ENAMETOOLONG
		}
		start = end + 1
	}
	return nil
}
