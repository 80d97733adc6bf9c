package snapshot

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/kds/api"
)

// The list of snapshots is read despite a byte order mark, CRLF, git's conflict markers and duplicate lines.
func TestRecordsAsSavedAndMerged(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	monday, tuesday := api.ID{0xaa}, api.ID{0xbb}
	text := fmt.Sprintf("\ufeff<<<<<<< HEAD\r\n%s  2026-01-06T03:00:00Z\r\n=======\r\n%s\t2026-01-05T03:00:00Z nightly\r\n>>>>>>> origin\n%[2]s 2026-01-05T03:00:00Z",
		strings.ToUpper(tuesday.String()), monday)
	clitest.Write(t, filepath.Join(dir, RecordsFile), text)
	records, err := ReadRecords(dir)
	if err != nil || len(records) != 2 || records[0].SHA256 != monday || records[1].SHA256 != tuesday {
		t.Errorf("ReadRecords = %v, %v; want Monday's and then Tuesday's record", records, err)
	}
}

func TestRecordsAreBounded(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	var text []byte
	for i := range maxRecords {
		text = fmt.Appendf(text, "%064x 2026-01-05T03:00:00Z\n", i)
	}
	clitest.Write(t, filepath.Join(dir, RecordsFile), string(text))
	newest := Record{SHA256: api.ID{2}, Taken: time.Date(2026, 1, 6, 0, 0, 0, 0, time.UTC), NoQuorum: true, Position: Position{Epoch: 2, Index: 30, Sequence: 4}}
	if err := AddRecord(dir, newest); err != nil {
		t.Fatal(err)
	}
	records, err := ReadRecords(dir)
	if err != nil || len(records) != maxRecords || records[maxRecords-1] != newest {
		t.Errorf("read %d records with the error %v; want %d, ending with the new one", len(records), err, maxRecords)
	}
}
