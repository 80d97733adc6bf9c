//go:build !windows

package persist

import (
	"os"
	"path/filepath"
)

func openRenamable(name string, how int) (*os.File, error) { return os.OpenFile(name, how, 0o600) }

func renameOpen(dir, from, to string) error {
	return os.Rename(filepath.Join(dir, from), filepath.Join(dir, to))
}
