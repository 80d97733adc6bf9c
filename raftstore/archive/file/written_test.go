package file_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/file"
)

// Files lists a size and a hash for each file. A copy of just those bytes is a readable archive, even if the files have grown since. Step
// i takes the listing and then appends the record i.
func TestListedFilesAreAWholeArchive(t *testing.T) {
	t.Parallel()
	a, err := file.Create(t.TempDir(), raftstore.ServerID{1})
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	for i, step := range []struct {
		do   func() error
		want string // the records in the copy, one digit each
	}{{a.Sync, ""}, {a.Sync, "0"}, {a.Cut, "01"}, {a.Drop, "2"}, {a.Cut, "23"}, {a.Drop, "4"}} {
		err := step.do()
		listed, copied, got := a.Files(), t.TempDir(), ""
		err = errors.Join(err, a.Append(fmt.Append(nil, i)), a.Sync())
		for _, f := range listed {
			raw, failed := os.ReadFile(f.Path)
			if failed != nil || sha256.Sum256(raw[:f.Size]) != f.SHA256 {
				t.Fatalf("step %d: %s differs from its listing: %v", i, f.Path, failed)
			}
			err = errors.Join(err, os.WriteFile(filepath.Join(copied, filepath.Base(f.Path)), raw[:f.Size], 0o600))
		}
		for record, failed := range file.Records(copied) {
			got, err = got+string(record), errors.Join(err, failed)
		}
		if err != nil || got != step.want {
			t.Errorf("step %d: records %q, want %q: %v", i, got, step.want, err)
		}
	}
}
