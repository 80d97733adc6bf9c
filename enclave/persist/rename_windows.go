package persist

import (
	"os"
	"path/filepath"
)

// openRenamable opens a file that can be renamed or removed while it is open. An os.Root asks Windows for that, and os.OpenFile does not.
func openRenamable(name string, how int) (*os.File, error) {
	root, err := os.OpenRoot(filepath.Dir(name))
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return root.OpenFile(filepath.Base(name), how, 0o600)
}

// renameOpen also replaces a file that is open, which os.Rename cannot do here.
func renameOpen(dir, from, to string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	return root.Rename(from, to)
}
