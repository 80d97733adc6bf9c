package file

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/claviger/claviger/internal/padded"
)

const (
	prefixSize = 4                        // of a record's length
	minFrame   = prefixSize + 40          // an encrypted record has at least a nonce and a tag
	pageSize   = 4096                     // a file can grow before the data of its last page is written
	maxWrite   = 2*bufferSize + MaxRecord // above a full buffer, the record that has filled it, and padding
)

// Remainder describes what follows the last valid record of an archive.
type Remainder struct {
	Bytes int64
	// LastWrite means that it looks like a write that a power cut has interrupted, with no sign of a later one. Damage
	// to the very end of an archive can look the same. See "Torn or damaged" in DESIGN.md in the parent directory.
	LastWrite bool
}

// ReadRemainder examines what follows the first valid records of the archive in dir.
func ReadRemainder(dir string, valid uint64) (Remainder, error) {
	first, err := readFirstSegmentNumber(dir)
	if err != nil {
		return Remainder{}, err
	}
	var total Remainder
	for n := first; ; n++ {
		rest, skipped, err := readSegmentRemainder(filepath.Join(dir, segmentName(n)), valid)
		if errors.Is(err, os.ErrNotExist) && n > first && !hasSegmentAfter(dir, n) {
			return total, nil
		}
		if err != nil {
			return Remainder{}, err
		}
		valid -= skipped
		total.LastWrite = rest.LastWrite && total.Bytes == 0 // a segment is synced before the next one is created
		total.Bytes += rest.Bytes
	}
}

// readSegmentRemainder skips up to valid records of a segment, and examines the rest.
func readSegmentRemainder(name string, valid uint64) (rest Remainder, skipped uint64, err error) {
	f, err := os.Open(name)
	if err != nil {
		return Remainder{}, 0, err
	}
	defer f.Close()
	content := bufio.NewReader(withoutPadding(f))
	var offset int64
	for ; skipped < valid; skipped++ {
		record, err := readRecord(content)
		if err == io.EOF {
			break
		}
		if err != nil {
			return Remainder{}, 0, err
		}
		offset += int64(prefixSize + len(record))
	}
	start, err := io.ReadAll(io.LimitReader(content, maxWrite))
	if err != nil {
		return Remainder{}, 0, err
	}
	more, err := io.Copy(io.Discard, io.LimitReader(content, SegmentSize))
	if err != nil {
		return Remainder{}, 0, err
	}
	rest.Bytes = int64(len(start)) + more
	rest.LastWrite = len(start) > 0 && more == 0 && isLastWrite(start, offset)
	return rest, skipped, nil
}

// isLastWrite judges the end of a segment, which begins with an invalid record at the given offset.
func isLastWrite(rest []byte, offset int64) bool {
	// 1. The write has not reached its first sector, so it was never synced, whichever other sectors it has reached.
	if padded.BeginsWithMarker(rest, offset) {
		return true
	}

	// 2. Nothing but zeros may follow the broken record, apart from less than another record, such as a marker. If there
	// are more of them than padding explains, they may have replaced records.
	written := int64(len(bytes.TrimRight(rest, "\x00")))
	recordEnd := written
	if written >= minFrame {
		recordEnd = prefixSize + int64(binary.BigEndian.Uint32(rest))
	}
	if recordEnd > prefixSize+MaxRecord || written >= recordEnd+minFrame {
		return false
	}
	if int64(len(rest)) > recordEnd+padded.MaxZeros(offset+recordEnd)+pageSize {
		return false
	}
	if written < minFrame {
		return true
	}

	// 3. A damaged length may span later records. The last of them then ends exactly where the segment does.
	for at := minFrame; at+minFrame <= len(rest); at++ {
		if int64(binary.BigEndian.Uint32(rest[at:])) == int64(len(rest)-at-prefixSize) {
			return false
		}
	}
	return true
}

// hasSegmentAfter reports whether the missing segment n is a gap, instead of the archive's end. It tries names, because
// a TEE may have no way to list a directory.
func hasSegmentAfter(dir string, n int) bool {
	const longestGap = 16
	for later := n + 1; later <= n+longestGap; later++ {
		if _, err := os.Stat(filepath.Join(dir, segmentName(later))); err == nil {
			return true
		}
	}
	return false
}
