package file

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// readAsEarlierRelease reads a segment as releases up to 0.11.0 do, which know no padding.
func readAsEarlierRelease(t *testing.T, dir string, segment int) (records int, err error) {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join(dir, segmentName(segment)))
	if err != nil {
		t.Fatal(err)
	}
	for _, err := range Frames(bytes.NewReader(raw)) {
		if err != nil {
			return records, err
		}
		records++
	}
	return records, nil
}

// Records that end in zeros are not mistaken for padding. An earlier release also reads all of them, but reports the padding that a crash
// leaves behind as ErrTorn.
func TestPaddingHidesNoRecord(t *testing.T) {
	t.Parallel()
	const records = 12 // enough for zeros to be written ahead
	for name, c := range map[string]struct {
		end         func(*Archive) error
		wantEarlier error
	}{
		"crash":        {func(*Archive) error { return nil }, ErrTorn},
		"close":        {(*Archive).Close, nil},
		"next segment": {(*Archive).Cut, nil},
	} {
		a, dir := createArchive(t)
		for range records {
			if err := errors.Join(a.Append([]byte("ends in zeros\x00\x00")), a.Sync()); err != nil {
				t.Fatal(err)
			}
		}
		if err := c.end(a); err != nil {
			t.Fatal(err)
		}
		if got, err := readRecords(dir); len(got) != records || err != nil {
			t.Errorf("%s: read %d records and error %v, want %d and none", name, len(got), err, records)
		}
		if got, err := readAsEarlierRelease(t, dir, 1); got != records || !errors.Is(err, c.wantEarlier) {
			t.Errorf("%s: an earlier release reads %d records and error %v, want %d and %v", name, got, err, records, c.wantEarlier)
		}
	}
}

// A write over padding leaves the file's size unchanged, and a power loss can keep either its beginning or its end. Wherever the write is
// torn, the reader still returns the records that were acknowledged before it.
func TestCrashDuringAWriteOverPadding(t *testing.T) {
	t.Parallel()
	a, dir := createArchive(t)
	path := filepath.Join(dir, segmentName(1))
	record := bytes.Repeat([]byte("x"), 40)
	var before, after []byte
	var start int // of the last write
	acknowledged := -1
	for before == nil || len(before) != len(after) {
		acknowledged++
		if acknowledged == 100 {
			t.Fatal("100 writes extended the file, want one that overwrites padding")
		}
		start = int(a.f.Length())
		if err := errors.Join(a.Append(record), a.Sync()); err != nil {
			t.Fatal(err)
		}
		content, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		before, after = after, content
	}

	end := len(bytes.TrimRight(after, "\x00"))
	for n := start; n <= end; n++ {
		for kept, content := range map[string][]byte{
			"beginning": slices.Concat(after[:n], before[n:]),
			"end":       slices.Concat(before[:n], after[n:]),
		} {
			if err := os.WriteFile(path, content, 0o600); err != nil {
				t.Fatal(err)
			}
			got, err := readRecords(dir)
			if len(got) < acknowledged || len(got) > acknowledged+1 {
				t.Fatalf("torn at %d, with the %s kept: read %d records, want %d or one more", n, kept, len(got), acknowledged)
			}
			intact := bytes.Equal(content, before) || bytes.Equal(content, after)
			if intact && err != nil {
				t.Fatalf("a write that is complete or absent gave %v, want no error", err)
			}
		}
	}
}
