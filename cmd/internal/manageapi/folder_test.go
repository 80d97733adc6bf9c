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

// A client downloads as many bytes as the node has listed, so an outdated size would give it a copy that ends inside a record.
func TestSegmentThatGrowsWhileListedEndsAtARecord(t *testing.T) {
	const name = "00000001.records"
	folder := Folder(t.TempDir())
	file, err := os.Create(filepath.Join(string(folder), name))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	segment := padded.Writer{File: file}
	record := strings.Repeat("x", 100)
	for range 30 {
		before, err := file.Stat()
		if err != nil {
			t.Fatal(err)
		}
		if err := segment.Append([]byte(record)); err != nil {
			t.Fatal(err)
		}
		if got := folder.contentLength(name, before.Size()); got%int64(len(record)) != 0 {
			t.Fatalf("with the outdated size %d, the length is %d, want a multiple of %d", before.Size(), got, len(record))
		}
	}
}
