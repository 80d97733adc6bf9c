package durable

import (
	"errors"
	"os"
)

// ErrLocked reports that the lock is held through another open file.
var ErrLocked = errors.New("the file is locked")

// Lock takes an exclusive or shared lock on f, which lasts until UnlockAndClose or the end of the process. It does not wait, but
// returns ErrLocked if a conflicting lock is held. The host implements locks, so they prevent mistakes, not attacks.
func Lock(f *os.File, shared bool) error { return lockFile(f, shared) }

// UnlockAndClose releases the lock on f, and closes f. Closing alone is not enough: while the program starts a child process,
// the child has a copy of every open file, and that copy would keep the lock for a moment.
func UnlockAndClose(f *os.File) error {
	_ = unlockFile(f) // if this fails, the lock still ends when the last copy is closed
	return f.Close()
}
