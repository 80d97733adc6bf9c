package durable

import (
	"errors"
	"os"
)

// ErrLocked reports that the lock is held through another open file.
var ErrLocked = errors.New("the file is locked")

// Lock takes an exclusive or shared lock on f, which lasts until f is closed or the process ends. It does not wait, but
// returns ErrLocked if a conflicting lock is held. The host implements locks, so they prevent mistakes, not attacks.
func Lock(f *os.File, shared bool) error { return lockFile(f, shared) }
