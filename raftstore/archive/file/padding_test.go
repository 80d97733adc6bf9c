package file

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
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
		a, dir := create(t)
		for range records {
			if err := errors.Join(a.Append([]byte("ends in zeros\x00\x00")), a.Sync()); err != nil {
				t.Fatal(err)
			}
		}
		if err := c.end(a); err != nil {
			t.Fatal(err)
		}
		if got, err := collect(dir); len(got) != records || err != nil {
			t.Errorf("%s: read %d records and error %v, want %d and none", name, len(got), err, records)
		}
		if got, err := readAsEarlierRelease(t, dir, 1); got != records || !errors.Is(err, c.wantEarlier) {
			t.Errorf("%s: an earlier release reads %d records and error %v, want %d and %v", name, got, err, records, c.wantEarlier)
		}
	}
}
