package files

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/durable"
)

// New describes one of the files that CreateAll creates.
type New struct {
	Name, Content string // Name is slash-separated, and relative to the folder
	Secret        bool   // only its owner may read it
}

// Ignore is the name of git's list of ignored files. If that file exists, CreateAll appends to it.
const Ignore = ".gitignore"

const maxIgnore = 1 << 20 // bytes

// CreateAll creates all of the files in dir, or none of them. It creates missing directories. It overwrites nothing: if a
// file exists, the error matches fs.ErrExist. The returned function reverts all changes, for a caller whose next step fails.
func CreateAll(dir string, list []New) (undo func() error, err error) {
	var existing []string
	for _, f := range list {
		name := filepath.Join(dir, filepath.FromSlash(f.Name))
		if info, err := os.Lstat(name); err == nil && (f.Name != Ignore || !info.Mode().IsRegular()) { // a regular .gitignore is appended to
			existing = append(existing, name)
		}
	}
	if len(existing) > 0 {
		return nil, existError(existing)
	}
	var c creation
	// Write .gitignore in a first pass, so that git ignores a key before the key exists.
	for _, firstPass := range []bool{true, false} {
		for _, f := range list {
			if isGitIgnore := f.Name == Ignore; isGitIgnore != firstPass {
				continue
			}
			if err := c.writeFile(dir, f); err != nil {
				return nil, errors.Join(fmt.Errorf("nothing was written: %w", err), c.undo())
			}
		}
	}
	return c.undo, nil
}

// Names returns the names of the files in list.
func Names(list []New) (names []string) {
	for _, f := range list {
		names = append(names, f.Name)
	}
	return names
}

// existError lists the files that already exist.
type existError []string

func (e existError) Error() string {
	return "nothing was written, because these files exist: " + strings.Join(e, ", ")
}

// Is matches fs.ErrExist.
func (existError) Is(target error) bool { return target == fs.ErrExist }

// creation records how to undo each change of CreateAll.
type creation struct{ undoSteps []func() error }

func (c *creation) undo() error {
	var errs []error
	for _, step := range slices.Backward(c.undoSteps) {
		errs = append(errs, step())
	}
	return errors.Join(errs...)
}

func (c *creation) writeFile(dir string, f New) error {
	name := filepath.Join(dir, filepath.FromSlash(f.Name))
	if err := c.mkdirAll(filepath.Dir(name)); err != nil {
		return err
	}
	if dir != "" {
		if err := StaysBelow(dir, name); err != nil {
			return err
		}
	}
	if info, err := os.Lstat(name); err == nil && f.Name == Ignore {
		return c.appendLines(name, f.Content, info.Mode().Perm())
	}
	mode := fs.FileMode(0o644)
	if f.Secret {
		mode = 0o600
	}
	if err := durable.Create(name, []byte(f.Content), mode); err != nil {
		return err
	}
	c.undoSteps = append(c.undoSteps, func() error { return durable.Remove(name) })
	return nil
}

// appendLines adds lines at the end of a .gitignore, where they take precedence over the earlier ones.
func (c *creation) appendLines(name, lines string, mode fs.FileMode) error {
	old, err := durable.Read(name, maxIgnore)
	if err != nil {
		return err
	}
	if len(old) > 0 && old[len(old)-1] != '\n' {
		lines = "\n" + lines
	}
	if err := durable.Replace(name, slices.Concat(old, []byte(lines)), mode); err != nil {
		return err
	}
	c.undoSteps = append(c.undoSteps, func() error { return durable.Replace(name, old, mode) })
	return nil
}

// mkdirAll creates dir and its missing ancestors, and records how to remove each of them.
func (c *creation) mkdirAll(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) || dir == filepath.Dir(dir) { // dir exists, cannot be examined, or is the root
		return err
	}
	if err := c.mkdirAll(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := durable.Mkdir(dir, 0o755); err != nil {
		return err
	}
	c.undoSteps = append(c.undoSteps, func() error { return os.Remove(dir) })
	return nil
}
