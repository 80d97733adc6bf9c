package file

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/claviger/claviger/internal/framing"
)

const testPadding = "\xff\xff\xff\xffclaviger/padding/v1\x00\x00\x00\x00"

// writeSegments returns an archive with the given segments. It leaves out those that are nil.
func writeSegments(t *testing.T, segments ...[]byte) string {
	dir := t.TempDir()
	for i, content := range segments {
		if content == nil {
			continue
		}
		if err := os.WriteFile(filepath.Join(dir, segmentName(i+1)), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestRemainderTellsDamageFromATornWrite(t *testing.T) {
	t.Parallel()
	frame := framing.Append(nil, bytes.Repeat([]byte{7}, 1500))
	holed := slices.Concat(frame[:32], make([]byte, 512), frame[544:])
	longer := slices.Concat([]byte{0, 1}, frame[2:])
	padding := []byte(testPadding)
	for name, c := range map[string]struct {
		rest, nextSegment []byte
		lastWrite         bool
	}{
		"half a record":                 {frame[:700], nil, true},
		"a hole in the last record":     {slices.Concat(holed, padding), nil, true},
		"a batch lacks its first part":  {slices.Concat(padding, frame[32:], frame, padding), nil, true},
		"a hole, and a later record":    {slices.Concat(holed, frame, padding), nil, false},
		"zeros in place of a length":    {slices.Concat(make([]byte, 512), frame[512:], frame), nil, false},
		"a length that spans a record":  {slices.Concat(longer, frame), nil, false},
		"more zeros than a write has":   {make([]byte, maxWrite+1), nil, false},
		"more zeros than padding has":   {slices.Concat(frame[:700], make([]byte, 9000)), nil, false},
		"half a record, then a segment": {frame[:700], []byte{}, false},
	} {
		got, err := ReadRemainder(writeSegments(t, frame, slices.Concat(frame, c.rest), c.nextSegment), 2)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		want := Remainder{Bytes: int64(len(bytes.TrimSuffix(c.rest, padding))), LastWrite: c.lastWrite}
		if got != want {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
	}
}

// A record overwrites the padding at each offset within a sector, and each subset of its sectors reaches the disk.
func TestEveryTornRecordIsALastWrite(t *testing.T) {
	t.Parallel()
	const sector, sectors = 512, 4
	write := append(framing.Append(nil, bytes.Repeat([]byte{7}, 1100)), testPadding...)
	for offset := range sector {
		after := make([]byte, sector*sectors)
		copy(after[offset:], write)
		for reached := range 1 << sectors {
			disk := make([]byte, len(after))
			copy(disk[offset:], testPadding)
			for i := range sectors {
				if reached&(1<<i) != 0 {
					copy(disk[i*sector:(i+1)*sector], after[i*sector:])
				}
			}
			if !isLastWrite(disk[offset:], int64(offset)) {
				t.Errorf("offset %d with the sectors %04b counts as damage", offset, reached)
			}
		}
	}
}

func TestMissingSegmentIsNotTheEnd(t *testing.T) {
	t.Parallel()
	frame := framing.Append(nil, []byte("record"))
	if got, err := readRecords(writeSegments(t, frame, nil, frame)); len(got) != 1 || err == nil {
		t.Errorf("read %d records with the error %v, want one record and an error", len(got), err)
	}
}
