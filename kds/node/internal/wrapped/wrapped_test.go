package wrapped

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/kds"
)

// Two recoveries may make one generation. A member of both epochs keeps both roots, each in a file that shares open.
func TestOneFileForEachRoot(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	public, shares, err := kds.NewRecoveryKey(1, 1)
	if err != nil {
		t.Fatal(err)
	}
	first, err := kds.GenerateSecrets()
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		second, err := first.NextGeneration()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Write(dir, second, public); err != nil {
			t.Fatal(err)
		}
		raw, err := os.ReadFile(filepath.Join(dir, File(2, second.GenerationIDs()[1])))
		if err != nil {
			t.Fatal(err)
		}
		if s, err := kds.UnwrapSecrets(raw, shares, first.Identity().Public()); err != nil || s.Check(second.GenerationIDs()) != nil {
			t.Errorf("what was written does not open: %v", err)
		}
	}
	if files, err := filepath.Glob(filepath.Join(dir, Pattern)); err != nil || len(files) != 2 {
		t.Errorf("wrapped roots = %v, %v, want two files", files, err)
	}
}

func TestWithoutARecoveryKeyNothingIsWritten(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	s, err := kds.GenerateSecrets()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Write(dir, s, nil); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("the directory: %v, want it not to exist", err)
	}
	if _, err := Write(dir, s, []byte("no key")); err == nil {
		t.Error("Write accepted a malformed recovery key")
	}
}
