package files

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func TestCreateAllOrNothing(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := errors.Join(os.WriteFile(filepath.Join(dir, Ignore), []byte("old"), 0o644), os.WriteFile(filepath.Join(dir, "taken"), nil, 0o644)); err != nil {
		t.Fatal(err)
	}
	has := func(entries int, ignored string) {
		t.Helper()
		list, _ := os.ReadDir(dir)
		if text, _ := os.ReadFile(filepath.Join(dir, Ignore)); len(list) != entries || string(text) != ignored {
			t.Fatalf("the folder has %v, and git ignores %q; want %d entries and %q", list, text, entries, ignored)
		}
	}
	good := []New{{Name: "deep/er/a.key", Secret: true}, {Name: Ignore, Content: "*.key\n"}}
	if _, err := CreateAll(dir, append(good, New{Name: "taken"})); !errors.Is(err, fs.ErrExist) {
		t.Errorf("create a file that exists: got %v, want ErrExist", err)
	}
	has(2, "old")
	if _, err := CreateAll(dir, append(good, New{Name: "taken/below"})); err == nil {
		t.Error("creating a file below a regular file succeeded, want an error")
	}
	has(2, "old")
	undo, err := CreateAll(dir, good)
	if err != nil {
		t.Fatal(err)
	}
	has(3, "old\n*.key\n")
	if err := undo(); err != nil {
		t.Fatal(err)
	}
	has(2, "old")
}
