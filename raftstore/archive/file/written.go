package file

import (
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"slices"
)

// Written describes the bytes that this process has written to a file. The file may have grown since.
type Written struct {
	Path   string
	Size   int64
	SHA256 [sha256.Size]byte
}

// Files lists the archive's files from memory, sorted by path, so that a copy can be checked without trusting the disk.
// Each size is at the end of a record. Unlike the other methods, Files may be called from any goroutine.
func (a *Archive) Files() []Written {
	a.mu.Lock()
	defer a.mu.Unlock()
	files := slices.Clone(a.segments)
	if a.firstFile.Path != "" {
		files = append(files, a.firstFile)
	}
	return files
}

// recordWritten updates the size and hash that Files reports, after p was appended to the current segment.
func (a *Archive) recordWritten(p []byte) {
	a.hash.Write(p)
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.segments) == 0 || a.segments[len(a.segments)-1].Path != a.f.Name() {
		a.segments = append(a.segments, Written{Path: a.f.Name()})
	}
	last := &a.segments[len(a.segments)-1]
	last.Size = a.f.Length()
	a.hash.Sum(last.SHA256[:0])
}

// recordNewStart updates the list that Files reports, after the start of the archive has moved to the last Cut.
func (a *Archive) recordNewStart() {
	content := fmt.Appendf(nil, "%08d", a.cut)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.firstFile = Written{
		Path:   filepath.Join(a.dir, firstFileName),
		Size:   int64(len(content)),
		SHA256: sha256.Sum256(content),
	}
	a.segments = slices.DeleteFunc(a.segments, func(w Written) bool { return filepath.Base(w.Path) < segmentName(a.cut) })
}
