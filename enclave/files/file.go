package files

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"sync"
	"syscall"
	"time"
)

// File is an open file or directory. It is safe for concurrent use, as *os.File
// is: ReadAt and WriteAt run beside each other, Read, Write and Seek share one
// position.
type File struct {
	s    *store
	node *node
	name string
	flag int

	use    sync.RWMutex // held while the file is used, so that Close waits
	closed bool

	mu    sync.Mutex // guards the next two
	at    int64
	after string // the directory's name that ReadDir returned last

	lock handleLock
}

// errAppend is os.File's word for the same.
var errAppend = errors.New("files: WriteAt on a file opened with O_APPEND")

// do runs one operation on an open file.
func (f *File) do(op string, fn func() error) error {
	if f == nil {
		return fs.ErrInvalid
	}
	f.use.RLock()
	defer f.use.RUnlock()
	err := fs.ErrClosed
	if !f.closed {
		err = fn()
	}
	if err == io.EOF {
		return err
	}
	return pathError(op, f.name, err)
}

// Name returns the name that the file was opened with.
func (f *File) Name() string { return f.name }

// Close ends the handle and its lock. What was written becomes durable with the
// next Sync, or soon; only Sync tells.
func (f *File) Close() error {
	if f == nil {
		return fs.ErrInvalid
	}
	f.use.Lock()
	defer f.use.Unlock()
	if f.closed {
		return pathError("close", f.name, fs.ErrClosed)
	}
	f.closed = true
	f.lock.end(f.node.lock)
	f.s.release(f.node)
	return nil
}

// Stat describes the file, also after it was removed.
func (f *File) Stat() (fs.FileInfo, error) {
	var i info
	err := f.do("stat", func() error {
		return f.s.read(func(*view) error {
			i = info{base(f.name), f.node.attr}
			return nil
		})
	})
	if err != nil {
		return nil, err
	}
	return i, nil
}

// Sync returns when everything written to the file system so far survives a
// crash: this file, all others, and their names. After an error nothing is lost
// from memory, and Sync may be tried again.
func (f *File) Sync() error { return f.do("sync", f.s.commit) }

// ReadAt reads from an offset. It returns io.EOF when it reaches the end. Up to
// 1 MiB come from one moment.
func (f *File) ReadAt(p []byte, off int64) (n int, err error) {
	err = f.do("read", func() error {
		n, err = f.readAt(p, off)
		return err
	})
	return n, err
}

func (f *File) readAt(p []byte, off int64) (n int, err error) {
	switch {
	case off < 0:
		return 0, fs.ErrInvalid
	case len(p) == 0:
		return 0, nil // also from what cannot be read, as os.File has it
	case f.node.dir:
		return 0, syscall.EISDIR
	case f.flag&os.O_WRONLY != 0:
		return 0, syscall.EBADF
	}
	for {
		piece := p[n:min(len(p), n+pieceSize)]
		var got int
		err := f.s.read(func(v *view) (err error) {
			got, err = v.readAt(f.node, piece, off+int64(n))
			return err
		})
		n += got
		if err == nil && got < len(piece) {
			err = io.EOF
		}
		if err != nil || n == len(p) {
			return n, err
		}
	}
}

// Read reads from the file's position on.
func (f *File) Read(p []byte) (n int, err error) {
	err = f.do("read", func() error {
		f.mu.Lock()
		defer f.mu.Unlock()
		n, err = f.readAt(p, f.at)
		f.at += int64(n)
		if err == io.EOF && n > 0 {
			err = nil
		}
		return err
	})
	return n, err
}

// WriteAt writes at an offset, also beyond the end: what lies between reads as
// zeros and takes no space. Up to 1 MiB appear, and survive a crash, as a whole.
func (f *File) WriteAt(p []byte, off int64) (n int, err error) {
	err = f.do("write", func() error {
		if f.flag&os.O_APPEND != 0 {
			return errAppend
		}
		if off < 0 {
			return fs.ErrInvalid
		}
		if len(p) == 0 {
			return nil // also on a file for reading, as os.File has it
		}
		n, _, err = f.write(p, off)
		return err
	})
	return n, err
}

// Write writes at the file's position, or with O_APPEND at its end.
func (f *File) Write(p []byte) (n int, err error) {
	err = f.do("write", func() error {
		f.mu.Lock()
		defer f.mu.Unlock()
		off := f.at
		if f.flag&os.O_APPEND != 0 {
			off = atEnd
		}
		var end int64
		if n, end, err = f.write(p, off); n > 0 {
			f.at = end
		}
		return err
	})
	return n, err
}

// WriteString is Write of a string.
func (f *File) WriteString(s string) (int, error) { return f.Write([]byte(s)) }

const atEnd = -1 // as an offset: wherever the file ends

// write returns how much was written, and where that ended if it was anything.
func (f *File) write(p []byte, off int64) (n int, end int64, err error) {
	if err := f.writable(); err != nil {
		return 0, 0, err
	}
	for {
		piece := p[n:min(len(p), n+pieceSize)]
		at := off
		err := f.change(func(o *op, a attr) (attr, error) {
			if at = off; off == atEnd {
				at = a.size
			}
			if at > MaxSize-int64(len(piece)) {
				return a, syscall.EFBIG
			}
			if len(piece) == 0 {
				return a, nil
			}
			return o.write(f.node, a, piece, at)
		})
		if err != nil {
			return n, end, err
		}
		n += len(piece)
		if end = at + int64(len(piece)); off != atEnd {
			off = end
		}
		if n == len(p) {
			break
		}
	}
	if f.flag&os.O_SYNC != 0 {
		err = f.s.commit()
	}
	return n, end, err
}

func (f *File) writable() error {
	if f.node.dir || f.flag&(os.O_WRONLY|os.O_RDWR) == 0 {
		return syscall.EBADF
	}
	return nil
}

// change runs one operation on the contents.
func (f *File) change(fn func(*op, attr) (attr, error)) error {
	f.node.contents.RLock()
	defer f.node.contents.RUnlock()
	return f.changeBy(f.s.update, fn)
}

// changeNow is change for what happens only if it becomes durable.
func (f *File) changeNow(fn func(*op, attr) (attr, error)) error {
	f.node.contents.Lock()
	defer f.node.contents.Unlock()
	return f.changeBy(f.s.updateNow, fn)
}

func (f *File) changeBy(update func(func(*op) error) error, fn func(*op, attr) (attr, error)) error {
	for {
		err := update(func(o *op) error {
			a, err := fn(o, f.node.attr)
			if err != nil {
				return err
			}
			a.mtime = o.now()
			o.setAttr(f.node.inode, a)
			return nil
		})
		if !errors.Is(err, errCut) {
			return err
		}
		for more := true; more; {
			if more, err = f.s.clip(f.node.inode); err != nil {
				return err
			}
		}
	}
}

// Part is a piece of a file, for Commit.
type Part struct {
	Offset int64
	Data   []byte
}

// Commit writes several pieces, up to MaxAtomic bytes in all, and makes them
// durable, with all that was written before. They appear and survive a crash
// together; after an error none was written. Of pieces that overlap the last one
// counts. A database can commit with it without a journal. Readers of the file may
// see the pieces before Commit returns: keep them out with a lock, as SQLite does.
func (f *File) Commit(parts []Part) error {
	return f.do("write", func() error {
		if err := f.writable(); err != nil {
			return err
		}
		if err := checkParts(parts); err != nil {
			return err
		}
		return f.changeNow(func(o *op, a attr) (_ attr, err error) {
			o.own = map[string][]byte{}
			for _, p := range parts {
				if a, err = o.write(f.node, a, p.Data, p.Offset); err != nil {
					return a, err
				}
			}
			return a, nil
		})
	})
}

// Truncate changes the size. A file that grows gets zeros that take no space.
func (f *File) Truncate(size int64) error {
	return f.truncateBy(size, f.change)
}

// TruncateSync is Truncate and Sync in one: after an error the file has its old
// size and contents.
func (f *File) TruncateSync(size int64) error {
	return f.truncateBy(size, f.changeNow)
}

func (f *File) truncateBy(size int64, change func(func(*op, attr) (attr, error)) error) error {
	return f.do("truncate", func() error {
		if err := f.writable(); err != nil || size < 0 {
			return fs.ErrInvalid
		}
		return f.truncate(size, change)
	})
}

func (f *File) truncate(size int64, change func(func(*op, attr) (attr, error)) error) error {
	if size > MaxSize {
		return syscall.EFBIG
	}
	var more bool
	err := change(func(o *op, a attr) (attr, error) {
		a, err := o.resize(f.node, a, size)
		more = a.cut
		return a, err
	})
	for more && err == nil {
		if more, err = f.s.clip(f.node.inode); err != nil {
			return nil // the file has its size; the rest goes before it grows, or after the next Open
		}
	}
	return err
}

func checkParts(parts []Part) error {
	total := 0
	for _, p := range parts {
		if p.Offset < 0 {
			return fs.ErrInvalid
		}
		if total += len(p.Data); total > MaxAtomic {
			return ErrTooLarge
		}
		if p.Offset > MaxSize-int64(len(p.Data)) {
			return syscall.EFBIG
		}
	}
	return nil
}

// Seek sets the position of the next Read or Write. On a directory, Seek(0,
// io.SeekStart) lets ReadDir begin again.
func (f *File) Seek(offset int64, whence int) (at int64, err error) {
	err = f.do("seek", func() error {
		f.mu.Lock()
		defer f.mu.Unlock()
		switch whence {
		case io.SeekStart:
		case io.SeekCurrent:
			offset += f.at
		case io.SeekEnd:
			err := f.s.read(func(*view) error {
				offset += f.node.attr.size
				return nil
			})
			if err != nil {
				return err
			}
		default:
			return fs.ErrInvalid
		}
		if offset < 0 {
			return fs.ErrInvalid
		}
		f.at, f.after, at = offset, "", offset
		return nil
	})
	return at, err
}

// Chmod sets the permission bits. They are kept for programs that copy them, and
// forbid nothing: there is one user.
func (f *File) Chmod(mode fs.FileMode) error {
	return f.do("chmod", func() error {
		return f.s.update(func(o *op) error {
			a := f.node.attr
			a.perm = mode.Perm()
			o.setAttr(f.node.inode, a)
			return nil
		})
	})
}

type info struct {
	name string
	attr attr
}

func (i info) Name() string       { return i.name }
func (i info) Size() int64        { return i.attr.size }
func (i info) Mode() fs.FileMode  { return i.attr.mode() }
func (i info) ModTime() time.Time { return i.attr.mtime }
func (i info) IsDir() bool        { return i.attr.dir }
func (i info) Sys() any           { return nil }
func (i info) String() string     { return fs.FormatFileInfo(i) }
