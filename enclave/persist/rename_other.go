//go:build !windows

package persist

import (
	"os"
	"path/filepath"
)

// openRenamable opens a file that can be renamed or removed while it is open. Only Windows needs special care for that.
func openRenamable(name string, flags int) (*os.File, error) { return os.OpenFile(name, flags, 0o600) }

// renameOpen renames a file in dir, even if it or the file that it replaces is open.
func renameOpen(dir, from, to string) error {
	return os.Rename(filepath.Join(dir, from), filepath.Join(dir, to))
}
