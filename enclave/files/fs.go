package files

import (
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

// Options of Open. The zero value is fine for a Map of its own.
type Options struct {
	// Prefix begins all keys of the file system in the Map, which may have other
	// data beside it. Nothing else may write keys that begin so. Up to MaxPrefix
	// bytes; none means the whole Map.
	Prefix []byte
	// Delay is how long changes may wait in memory when nobody calls Sync, 5
	// seconds if zero.
	Delay time.Duration
	// Ledger is another Map whose transactions may change the file system: see FS.In. It must not change while there are files.
	Ledger Ledger
	// Now tells the time for modification times, time.Now if nil.
	Now func() time.Time
}

// FS is an open file system. It is safe for concurrent use.
type FS struct {
	s   *store
	dir string // what "." is; Dir makes others than the root
}

var (
	_ fs.ReadDirFS   = (*FS)(nil)
	_ fs.ReadFileFS  = (*FS)(nil)
	_ fs.StatFS      = (*FS)(nil)
	_ fs.SubFS       = (*FS)(nil)
	_ fs.ReadDirFile = (*File)(nil)
)

// Open opens the file system in m, and makes an empty one where there is none. Of
// ctx it keeps the values only. The caller closes the FS before m. Inside a transaction
// of m, use In: other methods may wait for its end.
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
	if (opts.Ledger.Map == nil) != (len(opts.Ledger.Key) == 0) || len(opts.Ledger.Key) > persist.MaxKey {
		return nil, fmt.Errorf("%w: Ledger needs both Map and a Key of at most %d bytes, or neither", ErrOptions, persist.MaxKey)
	}
	s := &store{
		mu: new(sync.RWMutex), ledger: Ledger{opts.Ledger.Map, slices.Clone(opts.Ledger.Key)},
		m: m, ctx: context.WithoutCancel(ctx), prefix: string(opts.Prefix), now: opts.Now, delay: opts.Delay, pace: usualPace,
		turn: make(chan struct{}, 1), active: newLayer(), nodes: map[uint64]*node{},
	}
	if s.now == nil {
		s.now = time.Now
	}
	if s.delay <= 0 {
		s.delay = defaultDelay
	}
	s.turn <- struct{}{}
	if err := s.claim(); err != nil {
		return nil, err
	}
	inode, _, err := uint64(0), byte(0), s.load()
	if err == nil {
		inode, _, err = s.orphan()
	}
	if err != nil {
		s.unclaim()
		return nil, err
	}
	if inode != 0 { // a crash interrupted a removal
		s.sweeper.Go(func() { _ = s.sweep() })
	}
	return &FS{s: s, dir: "."}, nil
}

// Close makes all changes durable and ends the file system with its open files.
// After an error, the changes since the last Sync are lost: call Sync before to be
// able to try again. An FS from Dir closes with the one that it comes from.
func (f *FS) Close() error {
	if f.dir != "." {
		return nil
	}
	return f.s.close()
}

// Sync returns when every change so far survives a crash. After an error nothing
// is lost from memory, and Sync may be tried again.
func (f *FS) Sync() error { return f.s.commit() }

// Changes counts the changes since Open. It says whether there were any between two moments.
func (f *FS) Changes() uint64 { return f.s.changes.Load() }

// full returns the path from the root, after checking it.
func (f *FS) full(name string) (string, error) {
	if err := checkPath(name); err != nil {
		return "", err
	}
	full := path.Join(f.dir, name)
	if len(full) > MaxPath {
		return "", syscall.ENAMETOOLONG
	}
	return full, nil
}

// on runs an operation on a path.
func (f *FS) on(op, name string, fn func(full string) error) error {
	full, err := f.full(name)
	if err == nil {
		err = fn(full)
	}
	return pathError(op, name, err)
}

// Open opens a file or directory for reading.
func (f *FS) Open(name string) (fs.File, error) {
	file, err := f.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	return file, nil
}

// Create makes a file, or empties the one that exists, and opens it for reading
// and writing.
func (f *FS) Create(name string) (*File, error) {
	return f.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o666)
}

// OpenFile opens a file with the flags of package os. With O_SYNC, every Write
// returns when it is durable.
func (f *FS) OpenFile(name string, flag int, perm fs.FileMode) (*File, error) {
	var file *File
	err := f.on("open", name, func(full string) error {
		var did *op
		var a attr
		err := f.s.update(func(o *op) (err error) {
			did = o
			a, err = o.openFile(full, flag, perm)
			return err
		})
		if err != nil {
			return err
		}
		file = &File{s: f.s, node: did.want, name: name, flag: flag}
		if flag&os.O_TRUNC == 0 || a.size == 0 {
			return nil
		}
		if err = file.truncate(0, file.change); err != nil {
			_ = file.Close()
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return file, nil
}

// openFile opens the file at a path, and returns its attributes.
func (o *op) openFile(full string, flag int, perm fs.FileMode) (attr, error) {
	e, err := o.find(full)
	if errors.Is(err, fs.ErrNotExist) && flag&os.O_CREATE != 0 {
		dir, name, err := o.parent(full)
		if err != nil {
			return attr{}, err
		}
		a := attr{perm: perm.Perm(), mtime: o.now()}
		o.open(o.create(dir, name, a).inode, a)
		return a, o.touch(dir)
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
	if err == nil {
		o.open(e.inode, a)
	}
	return a, err
}

// Temp makes a file that has no name, for reading and writing. It is gone when it
// is closed, or after a crash.
func (f *FS) Temp() (*File, error) {
	var did *op
	err := f.s.update(func(o *op) error {
		did = o
		inode := o.number()
		o.put(o.key(keyOrphan, inode, ""), []byte{orphanGone})
		o.open(inode, attr{perm: 0o600, mtime: o.now()})
		o.want.gone = true
		return nil
	})
	if err != nil {
		return nil, pathError("open", "", err)
	}
	return &File{s: f.s, node: did.want, flag: os.O_RDWR}, nil
}

// Stat describes a file or directory.
func (f *FS) Stat(name string) (fs.FileInfo, error) {
	var i info
	err := f.on("stat", name, func(full string) error {
		return f.s.read(func(v *view) error {
			e, err := v.find(full)
			if err != nil {
				return err
			}
			a, err := v.attr(e.inode)
			i = info{base(name), a}
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	return i, nil
}

func base(name string) string { return name[strings.LastIndexByte(name, '/')+1:] }

// Dir returns the file system below a directory, for a part of a program that
// needs no more. It stands for the path: the directory may be made later.
func (f *FS) Dir(dir string) (*FS, error) {
	full, err := f.full(dir)
	if err != nil {
		return nil, pathError("sub", dir, err)
	}
	return &FS{s: f.s, dir: full}, nil
}

// Sub is Dir for users of io/fs.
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

// Chtimes sets the modification time; a zero time leaves it. There is no access
// time, the parameter is for programs that are used to os.Chtimes.
func (f *FS) Chtimes(name string, _, mtime time.Time) error {
	return f.setAttr("chtimes", name, func(a *attr) {
		if !mtime.IsZero() {
			a.mtime = mtime
		}
	})
}

func (f *FS) setAttr(what, name string, fn func(*attr)) error {
	return f.on(what, name, func(full string) error {
		return f.s.update(func(o *op) error { return o.changeAttr(full, fn) })
	})
}
