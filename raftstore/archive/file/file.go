package file

import (
	"bufio"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"strconv"
	"sync"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/padded"
	"github.com/claviger/claviger/raftstore"
)

const (
	// MaxRecord is the maximum size of an encrypted record, in bytes.
	MaxRecord = raftstore.MaxEntry + 4096
	// SegmentSize is the size in bytes after which a new segment begins.
	SegmentSize = 64 << 20

	bufferSize      = 1 << 20 // Append writes its buffer to the segment once it holds this many bytes
	firstFileName   = "first" // the file that holds the number of the first segment
	firstFileLength = 8       // that number has 8 decimal digits
)

var (
	// ErrExists means that this server id already has an archive, which belongs to another boot. It matches fs.ErrExist.
	ErrExists = fmt.Errorf("archive/file: the directory for this server id already exists (%w); each boot needs a new id", fs.ErrExist)
	// ErrRecordSize is returned for an empty or oversized record.
	ErrRecordSize = fmt.Errorf("archive/file: a record must have 1 to %d bytes", MaxRecord)
	// ErrClosed means that the archive is closed.
	ErrClosed = errors.New("archive/file: closed")
	// ErrTorn is the error with which Records ends at a record that is truncated or has an invalid length.
	ErrTorn = errors.New("archive/file: torn record")
)

// Archive writes the records of one boot. It implements raftstore.Archive, and is not safe for concurrent use.
type Archive struct {
	// OnFull, if set, is called when the disk has no space for a write of this size. It may free space or wait. If it returns true,
	// the write is repeated at the same offset. A failed sync is never repeated, because the kernel may have dropped its data.
	OnFull func(bytes int) bool

	dir     string
	f       *padded.Writer
	segment int   // number of the current segment
	cut     int   // number of the segment that the last Cut started
	oldest  int   // number of the oldest segment that has not been dropped
	limit   int64 // SegmentSize; tests lower it
	buf     []byte
	err     error     // the first failure is final
	hash    hash.Hash // hash of the current segment so far

	mu        sync.Mutex // guards the fields below, which Files reads; never held during I/O
	segments  []Written
	firstFile Written
}

var _ raftstore.Archive = (*Archive)(nil)

// Create creates the directory root/<server id>, which must not exist, and its first segment. It creates root if necessary.
func Create(root string, id raftstore.ServerID) (*Archive, error) {
	if id.IsZero() {
		return nil, fmt.Errorf("archive/file: the server id is zero")
	}
	if err := durable.MkdirAll(root, 0o700); err != nil {
		return nil, fmt.Errorf("archive/file: %w", err)
	}
	a := &Archive{dir: filepath.Join(root, id.String()), limit: SegmentSize}
	err := durable.Mkdir(a.dir, 0o700)
	if errors.Is(err, os.ErrExist) {
		return nil, ErrExists
	}
	if err != nil {
		return nil, fmt.Errorf("archive/file: %w", err)
	}
	if err := a.startSegment(); err != nil {
		return nil, fmt.Errorf("archive/file: %w", err)
	}
	a.cut = a.segment
	a.oldest = a.segment
	return a, nil
}

func segmentName(n int) string { return fmt.Sprintf("%08d.records", n) }

// startSegment syncs and closes the current segment, if there is one, and creates the next.
func (a *Archive) startSegment() error {
	if a.f != nil {
		a.f.Trim()
		if err := errors.Join(a.f.Sync(), a.f.Close()); err != nil {
			return err
		}
	}
	a.segment++
	var f *os.File
	err := a.retryWhileFull(0, func() (err error) {
		f, err = os.OpenFile(filepath.Join(a.dir, segmentName(a.segment)), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		return err
	})
	if err != nil {
		return err
	}
	a.f = &padded.Writer{File: f}
	a.hash = sha256.New()
	a.recordWritten(nil)
	return durable.SyncDir(a.dir)
}

// retryWhileFull calls write, and repeats it for as long as the disk is full and OnFull asks for another attempt.
func (a *Archive) retryWhileFull(bytes int, write func() error) error {
	for {
		err := write()
		if !durable.IsFull(err) || a.OnFull == nil {
			return err
		}
		if retry := a.OnFull(bytes); !retry {
			return err
		}
	}
}

// fail makes the archive fail permanently, and returns its first error.
func (a *Archive) fail(err error) error {
	if a.err == nil {
		a.err = fmt.Errorf("archive/file: %w", err)
	}
	return a.err
}

// Append buffers a record; it is durable after the next Sync.
func (a *Archive) Append(record []byte) error {
	if a.err != nil {
		return a.err
	}
	if len(record) == 0 || len(record) > MaxRecord {
		return a.fail(ErrRecordSize)
	}
	a.buf = framing.Append(a.buf, record)
	if len(a.buf) >= bufferSize {
		return a.flush()
	}
	return nil
}

func (a *Archive) flush() error {
	if len(a.buf) == 0 {
		return nil
	}
	if a.f.Length() >= a.limit {
		if err := a.startSegment(); err != nil {
			return a.fail(err)
		}
	}
	err := a.retryWhileFull(len(a.buf), func() error { return a.f.Append(a.buf) })
	if err != nil {
		return a.fail(err)
	}
	a.recordWritten(a.buf)
	a.buf = a.buf[:0]
	return nil
}

// Sync writes and fsyncs everything appended.
func (a *Archive) Sync() error {
	if a.err != nil {
		return a.err
	}
	if err := a.flush(); err != nil {
		return err
	}
	if err := padded.SyncData(a.f.File); err != nil {
		return a.fail(err)
	}
	return nil
}

// Cut starts a new segment, so that later records do not share a file with earlier ones.
func (a *Archive) Cut() error {
	if a.err != nil {
		return a.err
	}
	if err := a.flush(); err != nil {
		return err
	}
	if err := a.startSegment(); err != nil {
		return a.fail(err)
	}
	a.cut = a.segment
	return nil
}

// Drop removes the segments before the last Cut. It removes them by name, because a TEE may have no way to list a directory.
// For the same reason, it records the number of the first remaining segment for Records. If a segment cannot be removed, the
// next Drop tries again.
func (a *Archive) Drop() error {
	if a.err != nil {
		return a.err
	}
	if a.oldest == a.cut {
		return nil
	}
	if err := a.writeFirstSegmentNumber(); err != nil {
		return fmt.Errorf("archive/file: %w", err)
	}
	a.recordNewStart()
	for ; a.oldest < a.cut; a.oldest++ {
		err := os.Remove(filepath.Join(a.dir, segmentName(a.oldest)))
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("archive/file: %w", err)
		}
	}
	return nil
}

// writeFirstSegmentNumber durably records the segment at which Records must begin. It must succeed before any segment is removed.
func (a *Archive) writeFirstSegmentNumber() error {
	f, err := os.OpenFile(filepath.Join(a.dir, firstFileName), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(fmt.Appendf(nil, "%08d", a.cut), 0)
	return errors.Join(err, f.Sync(), f.Close(), durable.SyncDir(a.dir))
}

// readFirstSegmentNumber returns the number of the first segment, or 1 if none is recorded. It also returns 1 if the file holds no
// valid number. A full disk or a power loss has then interrupted the file's creation, so no segment has been removed yet.
//
// The number is only a hint from the host. A wrong one leads to records that fail to decrypt.
func readFirstSegmentNumber(dir string) (int, error) {
	// Read one byte more than a valid file has, to detect a file that is too long.
	raw, err := durable.ReadStart(filepath.Join(dir, firstFileName), firstFileLength+1)
	if errors.Is(err, os.ErrNotExist) {
		return 1, nil
	}
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseUint(string(raw), 10, 31) // 31 bits, so that the number fits in an int
	if err != nil || n == 0 || len(raw) != firstFileLength {
		return 1, nil
	}
	return int(n), nil
}

// Close closes the file without syncing it.
func (a *Archive) Close() error {
	if a.f == nil {
		return nil
	}
	if a.err == nil {
		a.f.Trim()
	}
	err := a.f.Close()
	a.f = nil
	a.fail(ErrClosed)
	return err
}

// Records iterates over the records of the archive in dir, which is root/<server id>. It is for recovery and tests, and is never
// used on the archive of a running store. The records are untrusted input until a raftstore.Opener has authenticated them. The
// iteration ends after an error.
func Records(dir string) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		first, err := readFirstSegmentNumber(dir)
		if err != nil {
			yield(nil, fmt.Errorf("archive/file: %w", err))
			return
		}
		for n := first; ; n++ {
			f, err := os.Open(filepath.Join(dir, segmentName(n)))
			if errors.Is(err, os.ErrNotExist) && n > first && !hasSegmentAfter(dir, n) {
				return // the previous segment was the last one
			}
			if err != nil {
				yield(nil, fmt.Errorf("archive/file: %w", err))
				return
			}
			more := true
			for record, err := range Frames(bufio.NewReader(withoutPadding(f))) {
				if !yield(record, err) || err != nil {
					more = false
					break
				}
			}
			f.Close()
			if !more {
				return
			}
		}
	}
}

// withoutPadding omits the padding that a segment has while it is written, and keeps after a crash.
func withoutPadding(f *os.File) io.Reader {
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return f // any padding is then reported as a torn record
	}
	return io.LimitReader(f, padded.Length(f, info.Size()))
}

// Frames iterates over the length-prefixed records in r, which has the format of a closed segment. It holds one record in
// memory at a time. The iteration ends after an error, which matches ErrTorn and the cause.
func Frames(r io.Reader) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		for {
			record, err := readRecord(r)
			if err == io.EOF {
				return
			}
			if !yield(record, err) || err != nil {
				return
			}
		}
	}
}

// readRecord reads one record. It returns io.EOF at the end of the input.
func readRecord(r io.Reader) ([]byte, error) {
	record, err := framing.Read(r, MaxRecord)
	if err == io.EOF {
		return nil, err
	}
	empty := err == nil && len(record) == 0
	if empty || errors.Is(err, framing.ErrMalformed) {
		err = ErrRecordSize
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrTorn, err)
	}
	return record, nil
}
