package durable

import (
	"errors"
	"math"
	"os"

	"golang.org/x/sys/windows"
)

// A lock covers one byte far beyond the end of the file, because Windows does not let other processes read locked bytes.
const (
	lockOffsetHigh = math.MaxInt32
	lockLengthLow  = 1
	lockLengthHigh = 0
	reserved       = 0 // an argument that must be zero
)

func lockFile(f *os.File, shared bool) error {
	how := uint32(windows.LOCKFILE_FAIL_IMMEDIATELY)
	if !shared {
		how |= windows.LOCKFILE_EXCLUSIVE_LOCK
	}
	offset := &windows.Overlapped{OffsetHigh: lockOffsetHigh}
	err := windows.LockFileEx(windows.Handle(f.Fd()), how, reserved, lockLengthLow, lockLengthHigh, offset)
	if errors.Is(err, windows.ERROR_LOCK_VIOLATION) {
		return ErrLocked
	}
	return err
}

func unlockFile(f *os.File) error {
	offset := &windows.Overlapped{OffsetHigh: lockOffsetHigh}
	return windows.UnlockFileEx(windows.Handle(f.Fd()), reserved, lockLengthLow, lockLengthHigh, offset)
}
