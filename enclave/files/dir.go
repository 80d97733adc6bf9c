package files

import (
	"io"
	"io/fs"
	"os"
	"syscall"

	"github.com/claviger/claviger/enclave/persist"
)

// dirEntry is an entry that ReadDir returns. Its attributes are read only when Info is called.
type dirEntry struct {
	s     *store
	since persist.Instant // see FS.Since
	name  string
	entry
}

func (d dirEntry) Name() string   { return d.name }
func (d dirEntry) IsDir() bool    { return d.dir }
func (d dirEntry) String() string { return fs.FormatDirEntry(d) }

func (d dirEntry) Type() fs.FileMode {
	if d.dir {
		return fs.ModeDir
	}
	return 0
}

func (d dirEntry) Info() (fs.FileInfo, error) {
	var a attr
	err := d.s.readConfirmed(d.since, func(v *view) (err error) {
		if n := v.nodes[d.inode]; n == nil || n.unlinked {
			// The file may have been removed since ReadDir listed it.
			raw, err := v.get(v.key(keyInode, d.inode, ""))
			if err != nil {
				return err
			}
			if raw == nil {
				return fs.ErrNotExist
			}
		}
		a, err = v.attr(d.inode)
		return err
	})
	if err != nil {
		return nil, pathError("stat", d.name, err)
	}
	return fileInfo{d.name, a}, nil
}

// readDirPageSize is the largest number of entries that ReadDir reads from one consistent state.
const readDirPageSize = 1024

// listEntries returns up to limit entries of the directory whose names sort after afterName.
func (f *File) listEntries(afterName string, limit int) ([]fs.DirEntry, error) {
	var list []fs.DirEntry
	dir := f.node.inode
	err := f.s.readConfirmed(f.since, func(v *view) error {
		from := v.key(keyEntry, dir, "")
		prefixLen := len(from)
		if afterName != "" {
			from += afterName + "\x00" // the smallest key after that of afterName
		}
		var err error
		v.scan(from, v.key(keyEntry, dir, keyUpperBound), func(key string, value []byte) bool {
			var e entry
			e, err = parseEntry(value)
			if err != nil {
				return false
			}
			list = append(list, dirEntry{f.s, f.since, key[prefixLen:], e})
			return len(list) < limit
		})
		return err
	})
	return list, err
}

// ReadDir returns the next n entries, sorted by name, and io.EOF after the last one. If n ≤ 0, it returns all remaining
// entries. An entry that is added or removed between two calls may be missed. Every other entry is returned, and no
// entry is returned twice.
func (f *File) ReadDir(n int) (list []fs.DirEntry, err error) {
	err = f.runOp("readdir", func() error {
		if !f.node.dir {
			return syscall.ENOTDIR
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		for n <= 0 || len(list) < n {
			want := readDirPageSize
			if n > 0 {
				want = min(want, n-len(list))
			}
			page, err := f.listEntries(f.lastEntry, want)
			if err != nil {
				return err
			}
			list = append(list, page...)
			if len(page) > 0 {
				f.lastEntry = page[len(page)-1].Name()
			}
			if len(page) < want {
				break
			}
		}
		if n > 0 && len(list) == 0 {
			return io.EOF
		}
		return nil
	})
	return list, err
}

// ReadDir returns all entries of a directory, sorted by name. To list a very large directory, open it and read it page
// by page with File.ReadDir.
func (f *FS) ReadDir(name string) ([]fs.DirEntry, error) {
	d, err := f.forOneCall().OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	return d.ReadDir(-1)
}
