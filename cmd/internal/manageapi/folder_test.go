package manageapi

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/padded"
)

// A client keeps its copy of a segment if the listed size is the same. A recovery from that copy would lose the newer records.
func TestListedSizeOfASegmentGrowsWithEachRecord(t *testing.T) {
	folder := Folder(t.TempDir())
	archive := filepath.Join(string(folder), DataDir, strings.Repeat("a", 64))
	if err := os.MkdirAll(archive, 0o700); err != nil {
		t.Fatal(err)
	}
	file, err := os.Create(filepath.Join(archive, "00000001.records"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	segment := padded.Writer{File: file}
	for range 30 {
		if err := segment.Append([]byte("a record")); err != nil {
			t.Fatal(err)
		}
		list, err := folder.List()
		if err != nil {
			t.Fatal(err)
		}
		if len(list) != 1 || list[0].Size != segment.Length() {
			t.Fatalf("List = %v, want one segment of %d bytes", list, segment.Length())
		}
	}
}
