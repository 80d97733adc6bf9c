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

// New is a file that a command makes together with others.
type New struct {
	Name, Content string // the name has slashes, and is relative to the folder
	Secret        bool   // only its owner may read it
}

// Ignore is the name of git's list of ignored files. CreateAll adds to such a file if it is there.
const Ignore = ".gitignore"

const maxIgnore = 1 << 20 // bytes

// CreateAll makes a folder if need be, and all of the files in it or none. It overwrites nothing: the error then matches fs.ErrExist.
// Undo takes everything back, for a caller whose next step fails.
func CreateAll(dir string, list []New) (undo func() error, err error) {
	var there []string
	for _, f := range list {
		name := filepath.Join(dir, filepath.FromSlash(f.Name))
		if at, err := os.Lstat(name); err == nil && (f.Name != Ignore || !at.Mode().IsRegular()) {
			there = append(there, name)
		}
	}
	if len(there) > 0 {
		return nil, existError(there)
	}
	var c creation
	// Git ignores a key before the key exists.
	for _, ignores := range []bool{true, false} {
		for _, f := range list {
			if (f.Name == Ignore) != ignores {
				continue
			}
			if err := c.write(dir, f); err != nil {
				return nil, errors.Join(fmt.Errorf("nothing was written: %w", err), c.undo())
			}
		}
	}
	return c.undo, nil
}

// Names lists the names of files.
func Names(list []New) (names []string) {
	for _, f := range list {
		names = append(names, f.Name)
	}
	return names
}

// existError names the files that are in the way.
type existError []string

func (e existError) Error() string {
	return "nothing was written, because these files exist: " + strings.Join(e, ", ")
}

// Is matches fs.ErrExist.
func (existError) Is(target error) bool { return target == fs.ErrExist }

// creation remembers how to take back each step.
type creation struct{ steps []func() error }

func (c *creation) undo() error {
	var errs []error
	for _, step := range slices.Backward(c.steps) {
		errs = append(errs, step())
	}
	return errors.Join(errs...)
}

func (c *creation) write(dir string, f New) error {
	name := filepath.Join(dir, filepath.FromSlash(f.Name))
	if err := c.mkdir(filepath.Dir(name)); err != nil {
		return err
	}
	if dir != "" {
		if err := StaysBelow(dir, name); err != nil {
			return err
		}
	}
	if at, err := os.Lstat(name); err == nil && f.Name == Ignore {
		return c.extend(name, f.Content, at.Mode().Perm())
	}
	mode := fs.FileMode(0o644)
	if f.Secret {
		mode = 0o600
	}
	if err := durable.Create(name, []byte(f.Content), mode); err != nil {
		return err
	}
	c.steps = append(c.steps, func() error { return durable.Remove(name) })
	return nil
}

// extend adds lines at the end of a file, where they win over the earlier ones.
func (c *creation) extend(name, lines string, mode fs.FileMode) error {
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
	c.steps = append(c.steps, func() error { return durable.Replace(name, old, mode) })
	return nil
}

func (c *creation) mkdir(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) || dir == filepath.Dir(dir) {
		return err
	}
	if err := c.mkdir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := durable.Mkdir(dir, 0o755); err != nil {
		return err
	}
	c.steps = append(c.steps, func() error { return os.Remove(dir) })
	return nil
}
