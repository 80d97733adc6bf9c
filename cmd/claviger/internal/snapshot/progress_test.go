package snapshot

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/file"
)

// writeArchive returns a node's folder with an archive whose records have 100 bytes each.
func writeArchive(t *testing.T, server api.ID, records int) string {
	t.Helper()
	dir := t.TempDir()
	archive, err := file.Create(filepath.Join(dir, "data"), raftstore.ServerID(server))
	if err != nil {
		t.Fatalf("create the archive: %v", err)
	}
	for range records {
		if err := archive.Append(make([]byte, 100)); err != nil {
			t.Fatalf("append a record: %v", err)
		}
	}
	if err := errors.Join(archive.Sync(), archive.Close()); err != nil {
		t.Fatalf("close the archive: %v", err)
	}
	return dir
}

func TestCopyMustReachTheNodesProgress(t *testing.T) {
	server := api.ID{1}
	for _, c := range []struct {
		name     string
		progress Progress
		needed   int
	}{
		{"no metrics", Progress{}, 1},
		{"never trimmed", Progress{Applied: 5, Records: 8}, 8},
		{"only the index counts", Progress{Applied: 5}, 5},
		{"trimmed", Progress{Applied: 904, Compacted: 900, StateBytes: 250, Records: 950}, 9},
		{"installing a Raft snapshot", Progress{Applied: 3, Compacted: 900, StateBytes: 50, Records: 9}, 3},
	} {
		if err := c.progress.CheckCopy(writeArchive(t, server, c.needed), server); err != nil {
			t.Errorf("%s, with %d records: %v", c.name, c.needed, err)
		}
		err := c.progress.CheckCopy(writeArchive(t, server, c.needed-1), server)
		if !errors.Is(err, ErrShortArchive) {
			t.Errorf("%s, with %d records: got %v, want ErrShortArchive", c.name, c.needed-1, err)
		}
	}
}

func TestProgressNeedsAllItsMetrics(t *testing.T) {
	const metrics = `# TYPE claviger_raft_applied_index gauge
claviger_raft_applied_index 1.000004e+06
claviger_raft_archive_records_total 70
claviger_raft_snapshot_bytes 250
claviger_raft_snapshot_index 1e+06
`
	got, err := ParseProgress(strings.NewReader(metrics))
	if err != nil {
		t.Fatalf("parse the metrics: %v", err)
	}
	if want := (Progress{Applied: 1_000_004, Compacted: 1_000_000, StateBytes: 250, Records: 70}); got != want {
		t.Errorf("progress = %+v, want %+v", got, want)
	}
	for size := range len(metrics) {
		if _, err := ParseProgress(strings.NewReader(metrics[:size])); err == nil {
			t.Errorf("metrics that end after %d bytes were accepted", size)
		}
	}
}
