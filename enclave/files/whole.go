package files

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"syscall"
)

// ReadFile returns the contents of a file.
func (f *FS) ReadFile(name string) ([]byte, error) {
	file, err := f.forOneCall().OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	i, err := file.Stat()
	if err != nil {
		return nil, err
	}
	b := make([]byte, i.Size())
	n, err := file.ReadAt(b, 0)
	if err == io.EOF {
		err = nil // the file has shrunk since Stat
	}
	return b[:n], err
}

// WriteFile atomically creates or replaces a file. Readers see either the old contents or the new ones, and the same holds
// after a crash. perm applies to a new file, while a replaced file keeps its permission bits. Handles that are open on the old
// file keep its contents. Call Sync to make the change durable.
func (f *FS) WriteFile(name string, data []byte, perm fs.FileMode) error {
	return f.withPath("open", name, func(full string) error {
		t, err := f.Temp()
		if err != nil {
			return err
		}
		defer t.Close()
		if _, err := t.Write(data); err != nil {
			return err
		}
		return f.update(func(o *op) error { return o.linkTempFile(full, t.node, perm) })
	})
}

// linkTempFile gives a name to a file that Temp created, and replaces any existing file of that name.
func (o *op) linkTempFile(full string, n *node, perm fs.FileMode) error {
	dir, base, err := o.resolveParent(full)
	if err != nil {
		return err
	}
	a := n.attr
	a.perm = perm.Perm()
	old, err := o.lookup(dir, base)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err == nil { // the name exists
		oldAttr, err := o.attr(old.inode)
		if err != nil {
			return err
		}
		if oldAttr.dir {
			return syscall.EISDIR
		}
		if err := o.unlink(dir, base, old); err != nil {
			return err
		}
		a.perm = oldAttr.perm
	}
	o.put(o.key(keyEntry, dir, base), entry{inode: n.inode}.encode())
	o.put(o.key(keyInode, n.inode, ""), a.encode())
	o.delete(o.key(keyOrphan, n.inode, ""))
	o.attrs = append(o.attrs, attrChange{node: n, attr: a, linked: true})
	return o.touchDir(dir)
}
