package padded

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func createWriter(t testing.TB) *Writer {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return &Writer{File: f}
}

// appendAndStat returns the file's size after the write.
func appendAndStat(t testing.TB, w *Writer, p []byte) int64 {
	t.Helper()
	if err := w.Append(p); err != nil {
		t.Fatal(err)
	}
	info, err := w.Stat()
	if err != nil {
		t.Fatal(err)
	}
	return info.Size()
}

func TestLengthIsExactAfterEachWrite(t *testing.T) {
	w := createWriter(t)
	random := rand.New(rand.NewPCG(1, 2))
	var want []byte
	for i := range 500 {
		p := bytes.Repeat([]byte{byte(i % 3)}, 1+random.IntN(1<<random.IntN(18))) // a third of the writes are zeros
		want = append(want, p...)
		size := appendAndStat(t, w, p)
		if got := Length(w, size); got != int64(len(want)) {
			t.Fatalf("after write %d, Length = %d, want %d", i, got, len(want))
		}
	}
	w.Trim()
	got, err := os.ReadFile(w.Name())
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Errorf("the trimmed file of %d bytes differs from the %d that were written", len(got), len(want))
	}
}

func TestFewWritesExtendTheFile(t *testing.T) {
	w := createWriter(t)
	sizes := map[int64]bool{}
	for range 2000 {
		sizes[appendAndStat(t, w, make([]byte, 500))] = true
	}
	if len(sizes) > 40 {
		t.Errorf("%d of 2000 writes extended the file, want at most 40", len(sizes))
	}
}

func TestDamageIsNotTakenForPadding(t *testing.T) {
	for name, content := range map[string]string{
		"empty":                "",
		"no marker":            "content\x00\x00\x00\x00",
		"torn marker":          "content" + marker[:10] + "\x00\x00",
		"data after the zeros": "content" + marker + "\x00\x00more\x00",
		"too many zeros":       "content" + marker + strings.Repeat("\x00", maxZeros+1),
	} {
		size := int64(len(content))
		if got := Length(strings.NewReader(content), size); got != size {
			t.Errorf("%s: Length = %d, want the size %d", name, got, size)
		}
	}
}

// BenchmarkSyncedAppend measures the file system of $TMPDIR.
func BenchmarkSyncedAppend(b *testing.B) {
	record := make([]byte, 500)
	b.Run("plain", func(b *testing.B) {
		f := createWriter(b).File
		for b.Loop() {
			if _, err := f.Write(record); err != nil {
				b.Fatal(err)
			}
			if err := f.Sync(); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("padded", func(b *testing.B) {
		w := createWriter(b)
		for b.Loop() {
			if err := w.Append(record); err != nil {
				b.Fatal(err)
			}
			if err := SyncData(w.File); err != nil {
				b.Fatal(err)
			}
		}
	})
}
