package persist

import (
	"os"
	"path/filepath"
)

// openRenamable opens a file that can be renamed or removed while it is open. It uses os.Root, which requests that sharing
// mode from Windows, whereas os.OpenFile does not.
func openRenamable(name string, flags int) (*os.File, error) {
	root, err := os.OpenRoot(filepath.Dir(name))
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return root.OpenFile(filepath.Base(name), flags, 0o600)
}

// renameOpen renames a file in dir. Unlike os.Rename on Windows, it can replace a file that is open.
func renameOpen(dir, from, to string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	return root.Rename(from, to)
}
