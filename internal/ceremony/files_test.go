package ceremony

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

func writeTestFile(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// Begin removes the named files, which were meant for an earlier enclave, and keeps the others.
func TestBeginRemovesWhatIsStale(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "new", "dir")
	if err := Begin(dir, "a", "b"); err != nil {
		t.Fatal(err)
	}
	writeTestFile(t, filepath.Join(dir, "a"), "stale")
	writeTestFile(t, filepath.Join(dir, "c"), "kept")
	if err := Begin(dir, "a", "b"); err != nil {
		t.Fatal(err)
	}
	left, err := os.ReadDir(dir)
	if err != nil || len(left) != 1 || left[0].Name() != "c" {
		t.Errorf("after Begin, the directory has %v, %v; want only c", left, err)
	}
	writeTestFile(t, filepath.Join(dir, "file"), "")
	if err := os.MkdirAll(filepath.Join(dir, "full", "x"), 0o700); err != nil {
		t.Fatal(err)
	}
	if Begin(filepath.Join(dir, "file")) == nil || Begin(dir, "full") == nil {
		t.Error("a directory that cannot be made, or emptied, is no error")
	}
}

// Windows editors put a byte-order mark in front, or write UTF-16.
func TestTextWithBOMOrInUTF16(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), "f")
	for _, text := range []string{"[]", "\xef\xbb\xbf[]", "\xff\xfe[\x00]\x00"} {
		writeTestFile(t, name, text)
		if got, err := ReadText(name, 99); err != nil || string(got) != "[]" {
			t.Errorf("ReadText of %q = %q, %v; want []", text, got, err)
		}
	}
	writeTestFile(t, name, "a\x00\x00\x00")
	if got, err := ReadText(name, 99); err == nil {
		t.Errorf("no text: %q", got)
	}
}

func TestWriteJSON(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), "f")
	if err := WriteJSON(name, []int{1}); err != nil {
		t.Fatal(err)
	}
	if raw, err := os.ReadFile(name); err != nil || string(raw) != "[\n  1\n]\n" {
		t.Errorf("WriteJSON wrote %q, %v; want an indented list and a newline", raw, err)
	}
	if WriteJSON(name, func() {}) == nil {
		t.Error("what cannot be written is no error")
	}
}

func TestAwait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		tries, unfit := 0, errors.New("not yet")
		read := func() error {
			if tries++; tries < 4 {
				return unfit
			}
			return nil
		}
		start := time.Now()
		if err := Await(t.Context(), read); err != nil || time.Since(start) != 3*pollInterval {
			t.Errorf("after %v: %v", time.Since(start), err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := Await(ctx, func() error { return unfit }); !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, unfit) {
			t.Errorf("given up with %v", err)
		}
	})
}
