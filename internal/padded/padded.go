// Package padded appends to a file so that most syncs need one flush of the disk instead of two.
//
// A write that extends a file changes its metadata, so its sync also commits the file system's journal. A [Writer] therefore
// writes zeros ahead, and overwrites them later. Until it is trimmed, the file consists of the content, a marker, and up to
// 64 KiB of zeros. Its size then says little, so readers must use [Length].
//
// Damage that turns the end of the content into zeros also destroys the marker, so it is not mistaken for padding.
package padded

import (
	"bytes"
	"io"
	"os"
)

const (
	// marker begins with an impossible length prefix, so a reader of frames that does not know it stops there.
	marker   = "\xff\xff\xff\xffclaviger/padding/v1"
	maxZeros = 64 << 10
)

var zeros [maxZeros]byte

// MaxZeros returns how many zeros can follow content of the given length. A small file stays small.
func MaxZeros(length int64) int64 { return min(length/2, maxZeros) }

// Writer appends to a file that is empty at first. The content should be ciphertext, which cannot imitate the marker.
type Writer struct {
	*os.File
	length int64 // of the content
	size   int64 // of the file
}

// Length returns the number of bytes that have been appended.
func (w *Writer) Length() int64 { return w.length }

// Append writes p after the content, and may use the spare capacity of p. After an error, it can be repeated with the same p.
func (w *Writer) Append(p []byte) error {
	n, err := w.WriteAt(append(p, marker...), w.length)
	if err != nil {
		return err
	}
	end := w.length + int64(n)
	w.length += int64(len(p))
	if end <= w.size {
		return nil
	}
	w.size = end
	ahead := MaxZeros(w.length)
	if ahead >= 4*int64(len(p)) { // otherwise the zeros would save too few flushes
		n, _ := w.WriteAt(zeros[:ahead], end) // without them, as on a full disk, syncs are only slower
		w.size += int64(n)
	}
	return nil
}

// Trim removes the marker and the zeros. It ignores a failure, because the file is valid with them too.
func (w *Writer) Trim() {
	_ = w.Truncate(w.length)
	w.size = w.length
}

// Length returns the length of a file's content. That is its size if it has no padding, or if a crash has torn the last write. It is
// also the size if the end is unreadable, so that the caller still gets everything before the damage.
func Length(f io.ReaderAt, size int64) int64 {
	size = max(size, 0) // an enclave's host can report any size
	start := max(0, size-int64(len(marker)+maxZeros))
	tail := make([]byte, size-start)
	n, err := f.ReadAt(tail, start)
	if err == io.EOF { // the writer has just trimmed the file
		size = start + int64(n)
	}
	content, isPadded := bytes.CutSuffix(bytes.TrimRight(tail[:n], "\x00"), []byte(marker))
	if !isPadded {
		return size
	}
	return start + int64(len(content))
}

// BeginsWithMarker reports whether p, which was read at the given offset, begins with the marker. If the marker spans two
// sectors, an interrupted write may have replaced one of its parts.
func BeginsWithMarker(p []byte, offset int64) bool {
	const sector = 512
	split := min(len(marker), int(sector-offset%sector))
	if bytes.HasPrefix(p, []byte(marker[:split])) {
		return true
	}
	isMostOfIt := split < len(marker)/2 // ciphertext could imitate a short part
	return isMostOfIt && len(p) > split && bytes.HasPrefix(p[split:], []byte(marker[split:]))
}
