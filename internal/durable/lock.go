package durable

import (
	"errors"
	"os"
)

// ErrLocked says that another open file has the lock.
var ErrLocked = errors.New("the file is locked")

// Lock takes a lock that ends when f is closed or the process ends. The lock is exclusive, or shared with other shared locks. Lock does
// not wait: it fails with ErrLocked. The host grants locks, so they stop mistakes and not attacks.
func Lock(f *os.File, shared bool) error { return lock(f, shared) }
