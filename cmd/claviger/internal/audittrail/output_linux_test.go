package audittrail

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// collectIntoFile returns a reader that has appended the trail's lines to a new file.
func collectIntoFile(t *testing.T, trail *fakeTrail) *reader {
	t.Helper()
	dir := t.TempDir()
	file, err := os.OpenFile(filepath.Join(dir, "shop.jsonl"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	r := newTestReader(t, trail, file, filepath.Join(dir, "cursor"))
	r.output = watchOutput(file)
	if err := r.printNewLines(t.Context()); err != nil {
		t.Fatalf("collect the first lines: %v", err)
	}
	return r
}

func TestCursorDoesNotPassLinesInARotatedFile(t *testing.T) {
	for name, rotate := range map[string]func(*outputFile) error{
		"renamed": func(o *outputFile) error { return os.Rename(o.path, o.path+".1") },
		"deleted": func(o *outputFile) error { return os.Remove(o.path) },
		"deleted before the command started": func(o *outputFile) error {
			err := os.Remove(o.path)
			*o = *watchOutput(o.file)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			trail := &fakeTrail{lines: 1}
			r := collectIntoFile(t, trail)
			if err := rotate(r.output); err != nil {
				t.Fatal(err)
			}
			trail.lines++
			if err := r.printNewLines(t.Context()); !errors.Is(err, errOutputRotated) {
				t.Errorf("after the rotation, error = %v, want errOutputRotated", err)
			}
			newFile := &collector{capacity: 9}
			if err := newTestReader(t, trail, newFile, r.cursor.file).printNewLines(t.Context()); err != nil {
				t.Fatalf("restart: %v", err)
			}
			wantLines(t, newFile.lines, "released:2")
		})
	}
}

func TestTruncatedOutputGivesAWarning(t *testing.T) {
	trail := &fakeTrail{lines: 2}
	r := collectIntoFile(t, trail)
	if err := os.Truncate(r.output.path, 0); err != nil {
		t.Fatal(err)
	}
	trail.lines++
	if err := r.printNewLines(t.Context()); err != nil {
		t.Fatalf("collect after the truncation: %v", err)
	}
	if notices := fmt.Sprint(r.streams.Err); !strings.Contains(notices, "copytruncate") {
		t.Errorf("notices = %q, want a warning about copytruncate", notices)
	}
}
