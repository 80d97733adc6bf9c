package padded

import (
	"os"

	"golang.org/x/sys/unix"
)

// SyncData uses fdatasync, which skips metadata that is not needed to read the file. Syncing the modification time
// would double the cost.
func SyncData(f *os.File) error {
	for {
		if err := unix.Fdatasync(int(f.Fd())); err != unix.EINTR {
			return os.NewSyscallError("fdatasync", err)
		}
	}
}
