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

func TestRecordsAsSavedAndMerged(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	monday, tuesday := api.ID{0xaa}, api.ID{0xbb}
	text := fmt.Sprintf("\ufeff<<<<<<< HEAD\r\n%s  2026-01-06T03:00:00Z\r\n=======\r\n%s\t2026-01-05T03:00:00Z nightly\r\n>>>>>>> origin",
		strings.ToUpper(tuesday.String()), monday)
	clitest.Write(t, filepath.Join(dir, RecordsFile), text)
	records, err := ReadRecords(dir)
	if err != nil || len(records) != 2 || records[0].SHA256 != monday || records[1].SHA256 != tuesday {
		t.Errorf("%v, %v", records, err)
	}
}

func TestRecordsAreBounded(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	clitest.Write(t, filepath.Join(dir, RecordsFile), strings.Repeat(api.ID{1}.String()+" 2026-01-05T03:00:00Z\n", maxRecords))
	newest := Record{api.ID{2}, time.Date(2026, 1, 6, 0, 0, 0, 0, time.UTC)}
	if err := AddRecord(dir, newest); err != nil {
		t.Fatal(err)
	}
	records, err := ReadRecords(dir)
	if err != nil || len(records) != maxRecords || records[maxRecords-1].SHA256 != newest.SHA256 {
		t.Errorf("%d records, %v", len(records), err)
	}
}
