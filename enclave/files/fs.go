package files

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/claviger/claviger/enclave/persist"
)

// Options configures Open. The zero value suits a Map that holds only the file system.
type Options struct {
	// Prefix is the beginning of all the file system's keys, so that the Map can hold other data too. Nothing else may
	// write keys with this prefix. It has at most MaxPrefix bytes. If it is empty, the file system uses the whole Map.
	Prefix []byte
	// Delay is how long changes may stay in memory if Sync is not called. Zero means 5 seconds.
	Delay time.Duration
	// Ledger names another Map whose transactions may change the file system; see FS.In. It must stay the same for as
	// long as the file system has files.
	Ledger Ledger
	// Now is the clock for modification times. Nil means time.Now.
	Now func() time.Time
}

// FS is an open file system. It is safe for concurrent use.
type FS struct {
	s     *store
	dir   string          // full path of this FS's "."; the root, unless the FS comes from Dir
	since persist.Instant // see Since
}

var (
	_ fs.ReadDirFS   = (*FS)(nil)
	_ fs.ReadFileFS  = (*FS)(nil)
	_ fs.StatFS      = (*FS)(nil)
	_ fs.SubFS       = (*FS)(nil)
	_ fs.ReadDirFile = (*File)(nil)
)

// Open opens the file system in m, and creates an empty one if there is none. The FS keeps the values of ctx, but not its
// deadline or cancellation. The caller must close the FS before it closes m.
//
// Inside a transaction of m, use FS.In. Other methods may block until the transaction ends.
func Open(ctx context.Context, m *persist.Map, opts Options) (*FS, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if m == nil {
		return nil, fmt.Errorf("%w: the map is missing", ErrOptions)
	}
	if len(opts.Prefix) > MaxPrefix {
		return nil, fmt.Errorf("%w: Prefix can have at most %d bytes", ErrOptions, MaxPrefix)
	}
	incompleteLedger := (opts.Ledger.Map == nil) != (len(opts.Ledger.Key) == 0) // only one of the two is set
	if incompleteLedger || len(opts.Ledger.Key) > persist.MaxKey {
		return nil, fmt.Errorf("%w: Ledger needs both Map and a Key of at most %d bytes, or neither", ErrOptions, persist.MaxKey)
	}

	s := &store{
		mu:         new(sync.RWMutex),
		ledger:     Ledger{opts.Ledger.Map, slices.Clone(opts.Ledger.Key)},
		m:          m,
		ctx:        context.WithoutCancel(ctx),
		prefix:     string(opts.Prefix),
		now:        opts.Now,
		delay:      opts.Delay,
		limits:     defaultLimits,
		commitLock: make(chan struct{}, 1),
		active:     newLayer(),
		nodes:      map[uint64]*node{},
	}
	if s.now == nil {
		s.now = time.Now
	}
	if s.delay <= 0 {
		s.delay = defaultDelay
	}
	s.unlockCommits() // the new channel is empty, which means locked

	if err := s.markInUse(); err != nil {
		return nil, err
	}
	if err := s.load(); err != nil {
		s.unmarkInUse()
		return nil, err
	}
	s.ownTokens.Store(&[2]token{s.token, s.token})
	inode, _, err := s.nextOrphan()
	if err != nil {
		s.unmarkInUse()
		return nil, err
	}
	if inode != 0 { // there is an orphan, which is data that no file uses: a crash interrupted a removal
		s.sweeper.Go(func() { _ = s.sweep() })
	}
	return &FS{s: s, dir: "."}, nil
}

// Close makes all changes durable, and closes the file system and its open files. After an error, the changes since the
// last Sync are lost. To be able to retry, call Sync first.
//
// On an FS that Dir returned for a subdirectory, Close does nothing. Such an FS is closed together with its parent.
func (f *FS) Close() error {
	if f.dir != "." {
		return nil
	}
	return f.s.close()
}

// Sync makes all changes so far durable. After an error the changes are still in memory, and Sync may be called again.
func (f *FS) Sync() error { return f.s.commit() }

// Changes returns the number of changes since Open. Compare two results to find out whether anything changed in between.
func (f *FS) Changes() uint64 { return f.s.changes.Load() }

// fullPath checks name, and returns its path from the root of the whole file system.
func (f *FS) fullPath(name string) (string, error) {
	if err := checkPath(name); err != nil {
		return "", err
	}
	full := path.Join(f.dir, name)
	if len(full) > MaxPath {
		return "", syscall.ENAMETOOLONG
	}
	return full, nil
}

// withPath calls fn with the full path of name, and wraps any error in an *fs.PathError.
func (f *FS) withPath(op, name string, fn func(full string) error) error {
	full, err := f.fullPath(name)
	if err != nil {
		return pathError(op, name, err)
	}
	return pathError(op, name, fn(full))
}

// Open opens a file or directory for reading.
func (f *FS) Open(name string) (fs.File, error) {
	file, err := f.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	return file, nil
}

// Create creates a file, or truncates the existing one, and opens it for reading and writing.
func (f *FS) Create(name string) (*File, error) {
	return f.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o666)
}

// OpenFile opens a file with the flags of package os. With O_SYNC, every Write returns only once it is durable.
func (f *FS) OpenFile(name string, flag int, perm fs.FileMode) (*File, error) {
	var file *File
	err := f.withPath("open", name, func(full string) error {
		var applied *op
		var a attr
		err := f.s.update(func(o *op) (err error) {
			applied = o
			a, err = o.openFile(full, flag, perm)
			return err
		})
		if err != nil {
			return cmp.Or(f.s.confirm(f.since), err)
		}
		file = &File{s: f.s, node: applied.opened, name: name, flag: flag, since: f.since}
		if existed := len(applied.changes) == 0; existed {
			if err := f.s.confirm(f.since); err != nil {
				_ = file.Close()
				return err
			}
		}
		if flag&os.O_TRUNC == 0 || a.size == 0 {
			return nil
		}
		if err := file.truncate(0, file.changeContents); err != nil {
			_ = file.Close()
			return err
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return file, nil
}

// openFile opens the file at a path, and returns its attributes.
func (o *op) openFile(full string, flag int, perm fs.FileMode) (attr, error) {
	e, err := o.resolvePath(full)
	if errors.Is(err, fs.ErrNotExist) && flag&os.O_CREATE != 0 {
		dir, name, err := o.resolveParent(full)
		if err != nil {
			return attr{}, err
		}
		a := attr{perm: perm.Perm(), mtime: o.now()}
		created := o.createEntry(dir, name, a)
		o.addHandle(created.inode, a)
		return a, o.touchDir(dir)
	}
	switch {
	case err != nil:
		return attr{}, err
	case flag&os.O_CREATE != 0 && flag&os.O_EXCL != 0:
		return attr{}, fs.ErrExist
	case e.dir && flag&(os.O_WRONLY|os.O_RDWR|os.O_CREATE|os.O_TRUNC) != 0:
		return attr{}, syscall.EISDIR
	}
	a, err := o.attr(e.inode)
	if err != nil {
		return a, err
	}
	o.addHandle(e.inode, a)
	return a, nil
}

// Temp creates a file without a name, and opens it for reading and writing. The file is removed when it is closed, or
// after a crash.
func (f *FS) Temp() (*File, error) {
	var applied *op
	err := f.s.update(func(o *op) error {
		applied = o
		inode := o.allocateInode()
		o.put(o.key(keyOrphan, inode, ""), []byte{orphanUnlinked})
		o.addHandle(inode, attr{perm: 0o600, mtime: o.now()})
		o.opened.unlinked = true
		return nil
	})
	if err != nil {
		return nil, pathError("open", "", err)
	}
	return &File{s: f.s, node: applied.opened, flag: os.O_RDWR, since: f.since}, nil
}

// Stat describes a file or directory.
func (f *FS) Stat(name string) (fs.FileInfo, error) {
	var i fileInfo
	err := f.withPath("stat", name, func(full string) error {
		return f.s.readConfirmed(f.since, func(v *view) error {
			e, err := v.resolvePath(full)
			if err != nil {
				return err
			}
			a, err := v.attr(e.inode)
			i = fileInfo{baseName(name), a}
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	return i, nil
}

func baseName(name string) string { return name[strings.LastIndexByte(name, '/')+1:] }

// Dir returns the file system below a directory, for a part of the program that needs only that subtree. The result
// refers to the directory by its path, so the directory may be created later.
func (f *FS) Dir(dir string) (*FS, error) {
	full, err := f.fullPath(dir)
	if err != nil {
		return nil, pathError("sub", dir, err)
	}
	return &FS{s: f.s, dir: full, since: f.since}, nil
}

// Sub is like Dir, and implements fs.SubFS.
func (f *FS) Sub(dir string) (fs.FS, error) {
	sub, err := f.Dir(dir)
	if err != nil {
		return nil, err
	}
	return sub, nil
}

// Chmod sets the permission bits, as File.Chmod does.
func (f *FS) Chmod(name string, mode fs.FileMode) error {
	return f.setAttr("chmod", name, func(a *attr) { a.perm = mode.Perm() })
}

// Chtimes sets the modification time, unless mtime is zero. Files have no access time. The parameter for the access time
// exists only to match os.Chtimes.
func (f *FS) Chtimes(name string, _, mtime time.Time) error {
	return f.setAttr("chtimes", name, func(a *attr) {
		if !mtime.IsZero() {
			a.mtime = mtime
		}
	})
}

func (f *FS) setAttr(opName, name string, fn func(*attr)) error {
	return f.withPath(opName, name, func(full string) error {
		return f.update(func(o *op) error { return o.changeAttr(full, fn) })
	})
}
