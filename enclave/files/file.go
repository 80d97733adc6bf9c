package files

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/claviger/claviger/enclave/persist"
)

// File is an open file or directory. Like *os.File, it is safe for concurrent use: calls of ReadAt and WriteAt are
// independent of each other, while Read, Write and Seek share one position.
type File struct {
	s     *store
	node  *node
	name  string
	flag  int
	since persist.Instant // see FS.Since

	useMu  sync.RWMutex // read-locked during each operation, so that Close waits for it
	closed bool

	mu        sync.Mutex // guards pos and lastEntry
	pos       int64
	lastEntry string // name of the last entry that ReadDir returned

	lock handleLock
}

// errAppend mirrors the error that os.File returns in the same case.
var errAppend = errors.New("files: WriteAt on a file opened with O_APPEND")

// runOp runs fn unless the file is closed. It wraps any error except io.EOF in an *fs.PathError.
func (f *File) runOp(op string, fn func() error) error {
	if f == nil {
		return fs.ErrInvalid
	}
	f.useMu.RLock()
	defer f.useMu.RUnlock()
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

// Close closes the handle and releases its lock. It does not make writes durable: that happens at the next Sync, or in
// the background after a delay. Only Sync confirms it.
func (f *File) Close() error {
	if f == nil {
		return fs.ErrInvalid
	}
	f.useMu.Lock()
	defer f.useMu.Unlock()
	if f.closed {
		return pathError("close", f.name, fs.ErrClosed)
	}
	f.closed = true
	f.lock.releaseOrCancel(f.node.lock)
	f.s.releaseHandle(f.node)
	return nil
}

// Stat describes the file, even after it has been removed.
func (f *File) Stat() (fs.FileInfo, error) {
	var i fileInfo
	err := f.runOp("stat", func() error {
		return f.s.readConfirmed(f.since, func(*view) error {
			i = fileInfo{baseName(f.name), f.node.attr}
			return nil
		})
	})
	if err != nil {
		return nil, err
	}
	return i, nil
}

// Sync makes all changes to the file system durable: those to this file, to all other files, and to their names. After
// an error the changes are still in memory, and Sync may be called again.
func (f *File) Sync() error { return f.runOp("sync", f.s.commit) }

// ReadAt reads from an offset. It returns io.EOF when it reaches the end of the file. A read of up to 1 MiB is atomic.
func (f *File) ReadAt(p []byte, off int64) (n int, err error) {
	err = f.runOp("read", func() error {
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
		return 0, nil // like os.File, even if the file is not readable
	case f.node.dir:
		return 0, syscall.EISDIR
	case f.flag&os.O_WRONLY != 0:
		return 0, syscall.EBADF
	}
	if err := f.s.confirm(f.since); err != nil {
		return 0, err
	}
	for {
		piece := p[n:min(len(p), n+pieceSize)]
		var got int
		err := f.s.read(func(v *view) (err error) {
			got, err = v.readAt(f.node, piece, off+int64(n))
			return err
		})
		n += got
		switch {
		case err != nil:
			return n, err
		case got < len(piece):
			return n, io.EOF
		case n == len(p):
			return n, nil
		}
	}
}

// Read reads from the file's current position, and advances it.
func (f *File) Read(p []byte) (n int, err error) {
	err = f.runOp("read", func() error {
		f.mu.Lock()
		defer f.mu.Unlock()
		n, err = f.readAt(p, f.pos)
		f.pos += int64(n)
		if err == io.EOF && n > 0 {
			err = nil
		}
		return err
	})
	return n, err
}

// WriteAt writes at an offset, which may lie beyond the end of the file. The gap then reads as zeros and uses no space.
// A write of up to 1 MiB is atomic, both for readers and across a crash.
func (f *File) WriteAt(p []byte, off int64) (n int, err error) {
	err = f.runOp("write", func() error {
		if f.flag&os.O_APPEND != 0 {
			return errAppend
		}
		if off < 0 {
			return fs.ErrInvalid
		}
		if len(p) == 0 {
			return nil // like os.File, even if the file is read-only
		}
		n, _, err = f.write(p, off)
		return err
	})
	return n, err
}

// Write writes at the file's position, or with O_APPEND at its end.
func (f *File) Write(p []byte) (n int, err error) {
	err = f.runOp("write", func() error {
		f.mu.Lock()
		defer f.mu.Unlock()
		off := f.pos
		if f.flag&os.O_APPEND != 0 {
			off = atEnd
		}
		var end int64
		n, end, err = f.write(p, off)
		if n > 0 {
			f.pos = end
		}
		return err
	})
	return n, err
}

// WriteString is like Write, but writes a string.
func (f *File) WriteString(s string) (int, error) { return f.Write([]byte(s)) }

// atEnd is a special offset that stands for the end of the file at the time of the write.
const atEnd = -1

// write writes p at off, in pieces of pieceSize bytes. It returns the number of bytes written and, if that is not zero,
// the offset just after the last of them.
func (f *File) write(p []byte, off int64) (n int, end int64, err error) {
	if err := f.checkWritable(); err != nil {
		return 0, 0, err
	}
	for {
		piece := p[n:min(len(p), n+pieceSize)]
		var at int64 // where the piece is written; the end of the file is known only inside the operation
		err := f.changeContents(func(o *op, a attr) (attr, error) {
			at = off
			if off == atEnd {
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
		end = at + int64(len(piece))
		if off != atEnd {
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

func (f *File) checkWritable() error {
	if f.node.dir || f.flag&(os.O_WRONLY|os.O_RDWR) == 0 {
		return syscall.EBADF
	}
	return nil
}

// changeContents runs fn as one operation on the file's contents. fn receives the file's attributes and returns the new
// ones.
func (f *File) changeContents(fn func(*op, attr) (attr, error)) error {
	f.node.contents.RLock()
	defer f.node.contents.RUnlock()
	return f.changeContentsWith(f.s.update, fn)
}

// changeContentsSync is like changeContents, but the operation takes effect only if it becomes durable.
func (f *File) changeContentsSync(fn func(*op, attr) (attr, error)) error {
	f.node.contents.Lock()
	defer f.node.contents.Unlock()
	return f.changeContentsWith(f.s.updateSync, fn)
}

// changeContentsWith runs fn as an operation, and sets the modification time. runUpdate is store.update or store.updateSync.
// If fn returns errTruncationPending, an earlier truncation has left data beyond the end of the file. changeContentsWith then
// removes that data and runs fn again.
func (f *File) changeContentsWith(runUpdate func(func(*op) error) error, fn func(*op, attr) (attr, error)) error {
	for {
		err := runUpdate(func(o *op) error {
			a, err := fn(o, f.node.attr)
			if err != nil {
				return err
			}
			a.mtime = o.now()
			o.setAttr(f.node.inode, a)
			return nil
		})
		if !errors.Is(err, errTruncationPending) {
			return err
		}
		for more := true; more; {
			more, err = f.s.trimTail(f.node.inode)
			if err != nil {
				return err
			}
		}
	}
}

// Part is a range of bytes for Commit to write.
type Part struct {
	Offset int64
	Data   []byte
}

// Commit writes several parts, up to MaxAtomic bytes in total, and makes them durable together with all earlier changes.
// The parts are written atomically, also across a crash, and after an error none of them was written. Where parts
// overlap, the last one wins. A database can use Commit to commit without a journal.
//
// Readers of the file may see the parts before Commit returns. Exclude readers with a lock, as SQLite does.
func (f *File) Commit(parts []Part) error {
	return f.runOp("write", func() error {
		if err := f.checkWritable(); err != nil {
			return err
		}
		if err := checkParts(parts); err != nil {
			return err
		}
		return f.changeContentsSync(func(o *op, a attr) (_ attr, err error) {
			o.ownWrites = map[string][]byte{} // lets a part read what earlier parts wrote, because two parts may change the same chunk
			for _, p := range parts {
				a, err = o.write(f.node, a, p.Data, p.Offset)
				if err != nil {
					return a, err
				}
			}
			return a, nil
		})
	})
}

// Truncate changes the size of the file. If the file grows, the new range reads as zeros and uses no space.
func (f *File) Truncate(size int64) error {
	return f.checkAndTruncate(size, f.changeContents)
}

// TruncateSync combines Truncate and Sync. After an error, the file still has its old size and contents.
func (f *File) TruncateSync(size int64) error {
	return f.checkAndTruncate(size, f.changeContentsSync)
}

func (f *File) checkAndTruncate(size int64, applyChange func(func(*op, attr) (attr, error)) error) error {
	return f.runOp("truncate", func() error {
		if err := f.checkWritable(); err != nil || size < 0 {
			return fs.ErrInvalid
		}
		return f.truncate(size, applyChange)
	})
}

// truncate sets the file's size, and then removes the data that a large truncation has left beyond the new end. applyChange
// is changeContents or changeContentsSync.
func (f *File) truncate(size int64, applyChange func(func(*op, attr) (attr, error)) error) error {
	if size > MaxSize {
		return syscall.EFBIG
	}
	var more bool // data remains beyond the new end
	err := applyChange(func(o *op, a attr) (attr, error) {
		a, err := o.resize(f.node, a, size)
		more = a.truncating
		return a, err
	})
	if err != nil {
		return err
	}

	for more {
		more, err = f.s.trimTail(f.node.inode)
		if err != nil {
			// The file already has its new size. The remaining data is removed before the file grows again, or after
			// the next Open.
			return nil
		}
	}
	return nil
}

func checkParts(parts []Part) error {
	total := 0
	for _, p := range parts {
		if p.Offset < 0 {
			return fs.ErrInvalid
		}
		total += len(p.Data)
		if total > MaxAtomic {
			return ErrTooLarge
		}
		if p.Offset > MaxSize-int64(len(p.Data)) {
			return syscall.EFBIG
		}
	}
	return nil
}

// Seek sets the position of the next Read or Write. On a directory, Seek(0, io.SeekStart) restarts ReadDir.
func (f *File) Seek(offset int64, whence int) (at int64, err error) {
	err = f.runOp("seek", func() error {
		f.mu.Lock()
		defer f.mu.Unlock()
		switch whence {
		case io.SeekStart:
		case io.SeekCurrent:
			offset += f.pos
		case io.SeekEnd:
			err := f.s.readConfirmed(f.since, func(*view) error {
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
		f.pos = offset
		f.lastEntry = ""
		at = offset
		return nil
	})
	return at, err
}

// Chmod sets the permission bits. They are stored for programs that copy them, but are not enforced, because there is
// only one user.
func (f *File) Chmod(mode fs.FileMode) error {
	return f.runOp("chmod", func() error {
		return f.s.update(func(o *op) error {
			a := f.node.attr
			a.perm = mode.Perm()
			o.setAttr(f.node.inode, a)
			return nil
		})
	})
}

// fileInfo implements fs.FileInfo.
type fileInfo struct {
	name string
	attr attr
}

func (i fileInfo) Name() string       { return i.name }
func (i fileInfo) Size() int64        { return i.attr.size }
func (i fileInfo) Mode() fs.FileMode  { return i.attr.mode() }
func (i fileInfo) ModTime() time.Time { return i.attr.mtime }
func (i fileInfo) IsDir() bool        { return i.attr.dir }
func (i fileInfo) Sys() any           { return nil }
func (i fileInfo) String() string     { return fs.FormatFileInfo(i) }
