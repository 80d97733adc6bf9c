package file

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/raftstore"
)

var id = raftstore.ServerID{0xab}

func createArchive(t *testing.T) (*Archive, string) {
	t.Helper()
	root := filepath.Join(t.TempDir(), "archives")
	a, err := Create(root, id)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { a.Close() })
	return a, filepath.Join(root, id.String())
}

func readRecords(dir string) (out [][]byte, err error) {
	for r, e := range Records(dir) {
		if e != nil {
			return out, e
		}
		out = append(out, r)
	}
	return out, nil
}

func TestRecordsComeBackInOrder(t *testing.T) {
	t.Parallel()
	a, dir := createArchive(t)
	var want [][]byte
	for i := range 300 {
		r := bytes.Repeat([]byte{byte(i)}, 1+i*7)
		want = append(want, r)
		if err := a.Append(r); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := readRecords(dir); err != nil || len(got) != 0 {
		t.Fatalf("before Sync: %d records, %v; want none", len(got), err)
	}
	if err := a.Sync(); err != nil {
		t.Fatal(err)
	}
	got, err := readRecords(dir)
	if err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
		t.Fatalf("%d records of %d, %v", len(got), len(want), err)
	}
}

func TestSegmentsRollOver(t *testing.T) {
	t.Parallel()
	a, dir := createArchive(t)
	a.limit = 0 // as if the first file were full
	if err := a.Append([]byte("in the second file")); err != nil {
		t.Fatal(err)
	}
	if err := a.Sync(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(dir, segmentName(2))); err != nil {
		t.Fatal(err)
	}
	if got, err := readRecords(dir); err != nil || len(got) != 1 || string(got[0]) != "in the second file" {
		t.Fatalf("records = %q, %v; want the one in the second file", got, err)
	}
}

// Without Sync, four records reach the file if they exactly fill the buffer. With one byte less, none does.
func TestBufferIsBounded(t *testing.T) {
	t.Parallel()
	const quarter = bufferSize/4 - 4 // each record also has a length prefix of 4 bytes
	for last, want := range map[int]int{quarter - 1: 0, quarter: 4} {
		a, dir := createArchive(t)
		for _, size := range []int{quarter, quarter, quarter, last} {
			if err := a.Append(make([]byte, size)); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := readRecords(dir); err != nil || len(got) != want {
			t.Errorf("%d bytes behind three quarters, without Sync: %d records, %v", last, len(got), err)
		}
	}
}

// Each boot has a new server id, so Create refuses an id that already has an archive.
func TestAnIdentityLivesOneBoot(t *testing.T) {
	t.Parallel()
	_, dir := createArchive(t)
	if _, err := Create(filepath.Dir(dir), id); !errors.Is(err, ErrExists) {
		t.Fatalf("a second archive for one server id: %v; want ErrExists", err)
	}
	if _, err := Create(t.TempDir(), raftstore.ServerID{}); err == nil {
		t.Fatal("the zero id has an archive")
	}
}

func TestRecordBounds(t *testing.T) {
	t.Parallel()
	for _, n := range []int{0, MaxRecord + 1} {
		a, _ := createArchive(t)
		if err := a.Append(make([]byte, n)); !errors.Is(err, ErrRecordSize) {
			t.Errorf("%d bytes: %v; want ErrRecordSize", n, err)
		}
		if err := a.Append([]byte("x")); err == nil {
			t.Error("the archive goes on after a failure")
		}
	}
}

func TestWriteErrorsAreFinal(t *testing.T) {
	t.Parallel()
	a, _ := createArchive(t)
	a.f.Close() // every later write fails, as on a dead disk
	if err := a.Append([]byte("x")); err != nil {
		t.Fatal(err)
	}
	if err := a.Sync(); !errors.Is(err, os.ErrClosed) {
		t.Fatalf("sync to a dead disk: %v", err)
	}
	if err := a.Sync(); err == nil {
		t.Fatal("a failed archive says that it is durable")
	}
}

func TestDamagedFilesEndWithAnError(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func([]byte) []byte{
		"cut record":   func(b []byte) []byte { return b[:len(b)-1] },
		"cut length":   func(b []byte) []byte { return append(b, 0, 0) },
		"huge length":  func(b []byte) []byte { return append(b, 0xff, 0xff, 0xff, 0xff) },
		"empty record": func(b []byte) []byte { return append(b, 0, 0, 0, 0) },
	} {
		a, dir := createArchive(t)
		if err := errors.Join(a.Append([]byte("one")), a.Append([]byte("two")), a.Sync(), a.Close()); err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(dir, segmentName(1))
		raw, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, damage(raw), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := readRecords(dir); !errors.Is(err, ErrTorn) {
			t.Errorf("reading a file with the damage %q: %v, want ErrTorn", name, err)
		}
	}
}

// bufferCheckingReader fails the test if a read buffer is larger than the largest record.
type bufferCheckingReader struct {
	t *testing.T
	r io.Reader
}

func (s bufferCheckingReader) Read(p []byte) (int, error) {
	if len(p) > MaxRecord {
		s.t.Fatalf("a buffer of %d bytes was allocated, want at most MaxRecord", len(p))
	}
	return s.r.Read(p)
}

// Frames reads files, and the output of claviger-archive's database reader. For any input it terminates, returns exactly the
// records in it, and fails only with ErrTorn.
func FuzzFrames(f *testing.F) {
	one := append(binary.BigEndian.AppendUint32(nil, 3), "one"...)
	f.Add([]byte(nil))
	f.Add(one)
	f.Add(append(bytes.Clone(one), 0, 0, 0, 0))
	f.Add(append(bytes.Clone(one), 0xff, 0xff, 0xff, 0xff))
	f.Add(one[:5])
	f.Add(one[:2])
	f.Fuzz(func(t *testing.T, raw []byte) {
		var again []byte
		var last error
		for r, err := range Frames(bufferCheckingReader{t, bytes.NewReader(raw)}) {
			if last != nil {
				t.Fatal("reading goes on after an error")
			}
			last = err
			if err != nil {
				if !errors.Is(err, ErrTorn) || r != nil {
					t.Fatalf("%d bytes and %v", len(r), err)
				}
				continue
			}
			if len(r) == 0 || len(r) > MaxRecord {
				t.Fatalf("a record of %d bytes", len(r))
			}
			again = append(binary.BigEndian.AppendUint32(again, uint32(len(r))), r...)
		}
		if !bytes.HasPrefix(raw, again) {
			t.Fatalf("the records encode to %x, want a prefix of the input %x", again, raw)
		}
		if last == nil && len(again) != len(raw) {
			t.Fatalf("reading ended without an error after %d bytes, want all %d", len(again), len(raw))
		}
	})
}
