//go:build !ego

package cli

import (
	"io"
	"os"
)

// openSelf opens the executable of this process. On Linux, that works even if an update has since replaced the file.
func openSelf() (io.ReadCloser, error) {
	if f, err := os.Open("/proc/self/exe"); err == nil {
		return f, nil
	}
	name, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return os.Open(name)
}
