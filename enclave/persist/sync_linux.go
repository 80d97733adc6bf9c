package persist

import (
	"os"

	"golang.org/x/sys/unix"
)

// syncData uses fdatasync, which skips metadata that is not needed to read the file. Syncing the modification time
// would double the cost.
func syncData(f *os.File) error {
	for {
		if err := unix.Fdatasync(int(f.Fd())); err != unix.EINTR {
			return os.NewSyscallError("fdatasync", err)
		}
	}
}
