package files

import (
	"errors"
	"io/fs"
	"os"
	"strings"
	"syscall"
)

// Mkdir creates a directory.
func (f *FS) Mkdir(name string, perm fs.FileMode) error {
	return f.withPath("mkdir", name, func(full string) error {
		return f.update(func(o *op) error {
			if full == "." {
				return fs.ErrExist
			}
			dir, base, err := o.resolveParent(full)
			if err != nil {
				return err
			}
			_, err = o.lookup(dir, base)
			if err == nil {
				return fs.ErrExist
			}
			if !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			o.createEntry(dir, base, attr{dir: true, perm: perm.Perm(), mtime: o.now()})
			return o.touchDir(dir)
		})
	})
}

// MkdirAll atomically creates a directory and all its missing parents. It is not an error if the directory exists.
func (f *FS) MkdirAll(name string, perm fs.FileMode) error {
	return f.withPath("mkdir", name, func(full string) error {
		return f.update(func(o *op) error { return o.mkdirAll(full, perm) })
	})
}

func (o *op) mkdirAll(full string, perm fs.FileMode) error {
	if full == "." {
		return nil
	}
	current := entry{inode: rootInode, dir: true}
	creating := false // set at the first missing directory; everything below it is missing too
	for part := range strings.SplitSeq(full, "/") {
		if !current.dir {
			return syscall.ENOTDIR
		}
		if !creating {
			next, err := o.lookup(current.inode, part)
			if err == nil {
				current = next
				continue
			}
			if !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			if err := o.touchDir(current.inode); err != nil {
				return err
			}
			creating = true
		}
		current = o.createEntry(current.inode, part, attr{dir: true, perm: perm.Perm(), mtime: o.now()})
	}
	if !current.dir {
		return syscall.ENOTDIR
	}
	return nil
}

// Truncate changes the size of a file, as File.Truncate does.
func (f *FS) Truncate(name string, size int64) error {
	file, err := f.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(file.Truncate(size), file.Close())
}

// Remove removes a file or an empty directory. Handles that are open on the file keep working.
func (f *FS) Remove(name string) error {
	return f.withPath("remove", name, func(full string) error {
		return f.update(func(o *op) error { return o.remove(full) })
	})
}

// RemoveSync combines Remove and Sync. After an error, the file still exists. A database uses it to delete its journal.
func (f *FS) RemoveSync(name string) error {
	return f.withPath("remove", name, func(full string) error {
		return f.s.updateSync(func(o *op) error { return o.remove(full) })
	})
}

func (o *op) remove(full string) error {
	dir, base, err := o.resolveParent(full)
	if err != nil {
		return err
	}
	e, err := o.lookup(dir, base)
	if err != nil {
		return err
	}
	if e.dir && !o.isEmptyDir(e.inode) {
		return syscall.ENOTEMPTY
	}
	return errors.Join(o.unlink(dir, base, e), o.touchDir(dir))
}

// RemoveAll atomically removes a file, or a directory with everything below it. It then frees the space in steps, and
// other operations can run between the steps. If a crash interrupts this, the rest is freed after the next Open. It is not
// an error if the path does not exist.
func (f *FS) RemoveAll(name string) error {
	return f.withPath("removeall", name, func(full string) error {
		err := f.update(func(o *op) error {
			dir, base, err := o.resolveParent(full)
			if err != nil {
				return err
			}
			e, err := o.lookup(dir, base)
			if err != nil {
				return err
			}
			if err := o.unlink(dir, base, e); err != nil {
				return err
			}
			if e.dir {
				o.put(o.key(keyOrphan, e.inode, ""), []byte{orphanUnlinked}) // the sweep removes everything below the directory
				o.needsSweep = true
			}
			return o.touchDir(dir)
		})
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
}

// Rename renames a file or directory atomically, also across a crash. As with os.Rename, it replaces an existing file of the
// new name, but not an existing directory.
func (f *FS) Rename(from, to string) error {
	to, err := f.fullPath(to)
	if err != nil {
		return pathError("rename", from, err)
	}
	return f.withPath("rename", from, func(from string) error {
		return f.update(func(o *op) error { return o.rename(from, to) })
	})
}

// rename makes its checks in the same order as Linux, so that it returns the same errors.
func (o *op) rename(from, to string) error {
	fromDir, fromBase, err := o.resolveParent(from)
	if err != nil {
		return err
	}
	toDir, toBase, err := o.resolveParent(to)
	if err != nil {
		return err
	}
	e, err := o.lookup(fromDir, fromBase)
	if err != nil {
		return err
	}
	old, err := o.lookup(toDir, toBase)
	exists := err == nil
	switch {
	case exists && old.dir:
		return fs.ErrExist
	case e.dir && strings.HasPrefix(to, from+"/"):
		return fs.ErrInvalid // the directory would contain itself
	case exists && e.dir:
		return syscall.ENOTDIR
	case exists && old.inode == e.inode:
		return nil
	case !exists && !errors.Is(err, fs.ErrNotExist):
		return err
	}

	if exists {
		if err := o.unlink(toDir, toBase, old); err != nil {
			return err
		}
	}
	if e.dir && fromDir != toDir {
		// If a transaction (see FS.In) and another user both moved directories, each directory could end up inside the other.
		// So every such move deletes the same key, which is never stored. That makes the two conflict, and one of them waits.
		o.delete(o.prefix + string(byte(keyDirMove)))
	}
	o.delete(o.key(keyEntry, fromDir, fromBase))
	o.put(o.key(keyEntry, toDir, toBase), e.encode())
	return errors.Join(o.touchDir(fromDir), o.touchDir(toDir))
}
