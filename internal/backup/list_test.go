package backup

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// listOf returns the backup's encoded manifest.
func listOf(b *Backup) ([]byte, error) {
	var list bytes.Buffer
	err := b.Encode(&list)
	return list.Bytes(), err
}

func zipMember(t *testing.T, b *Backup, name string) *zip.File {
	t.Helper()
	info, err := b.file.Stat()
	if err != nil {
		t.Fatal(err)
	}
	r, err := zip.NewReader(b.file, info.Size())
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range r.File {
		if m.Name == name {
			return m
		}
	}
	t.Fatalf("no member %s", name)
	return nil
}

// The test is not parallel, because it looks at the heap of the process.
func TestScanDoesNotLoadTheManifestLists(t *testing.T) {
	const stores = 4096
	name := filepath.Join(t.TempDir(), "large.backup")
	var out bytes.Buffer
	w := NewWriter(&out, withStores(stores))
	for i := range w.Stores {
		w.Stores[i].SHA256 = sha256.Sum256([]byte{1})
		m, err := w.zip.CreateHeader(&zip.FileHeader{Name: storePrefix + w.Stores[i].Name})
		if err != nil {
			t.Fatal(err)
		}
		_, _ = m.Write([]byte{1})
	}
	if err := errors.Join(w.Close(signer, 1), os.WriteFile(name, out.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	heap := func() int64 {
		var now runtime.MemStats
		runtime.GC()
		runtime.GC() // empties pools
		runtime.ReadMemStats(&now)
		return int64(now.HeapAlloc)
	}
	before := heap()
	b, err := Scan(name)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	seen := 0
	_, err = b.eachEntry(func(*Store) error {
		if seen++; seen == stores { // the peak of Check and Restore
			each := (heap() - before) / stores
			t.Logf("%d bytes for each store", each)
			if each > 180 {
				t.Error("want at most 180")
			}
		}
		return nil
	}, nil)
	if n, size := b.Size(); errors.Join(err, b.Check(t.Context())) != nil || seen != stores || n != stores || size != stores {
		t.Errorf("%d of %d stores with %d bytes: %v", seen, n, size, err)
	}
}

// streamManifest passes each list entry to a callback, and returns the manifest with emptied lists. An expected value is the entries
// followed by that remainder, or empty for ErrDamaged.
func TestStreamManifest(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		`{"app":"a","stores":[{"n":1}, {}],"files":null,"keys":{"a":[1]}}` + "\n": `{"n":1}{}{"app":"a","stores":[],"files":null,"keys":{"a":[1]}}`,
		`{"stores":[],"stores":[1]}`: `1{"stores":[],"stores":[]}`, // ParseManifest refuses that
		`[]`:                         "", `{"stores":{}}`: "", `{"stores":[{}`: "", `{"stores":[]`: "", `{} {}`: "", ``: "",
	} {
		got := ""
		head, err := streamManifest(strings.NewReader(text), func(_ string, entry []byte) error { got += string(entry); return nil })
		if want == "" && !errors.Is(err, ErrDamaged) {
			t.Errorf("streamManifest(%s): %v, want ErrDamaged", text, err)
		}
		if want != "" && got+string(head) != want {
			t.Errorf("streamManifest(%s) = %s%s, %v; want %s", text, got, head, err, want)
		}
	}
}

// sparseFile is a file that begins with a gap.
type sparseFile struct {
	gap  int64
	rest []byte
}

func (s sparseFile) ReadAt(p []byte, at int64) (int, error) {
	zeros := min(max(s.gap-at, 0), int64(len(p)))
	clear(p[:zeros])
	n, err := bytes.NewReader(s.rest).ReadAt(p[zeros:], max(at-s.gap, 0))
	return int(zeros) + n, err
}

func TestMembersBeyondFourGiB(t *testing.T) {
	t.Parallel()
	const gap = math.MaxUint32 + 5
	var out bytes.Buffer
	w := zip.NewWriter(&out)
	w.SetOffset(gap)
	to, err := w.CreateHeader(&zip.FileHeader{Name: "far"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(to, "content"); errors.Join(err, w.Close()) != nil {
		t.Fatalf("writing or closing the ZIP file failed (write error: %v)", err)
	}
	file, got := io.NewSectionReader(sparseFile{gap, out.Bytes()}, 0, gap+int64(out.Len())), ""
	err = eachMember(file, func(name string, m member) error {
		r, err := m.open(file)
		if err != nil {
			return err
		}
		content, err := io.ReadAll(r)
		got += name + ": " + string(content)
		return err
	})
	if err != nil || got != "far: content" {
		t.Errorf("members = %q, %v; want far: content", got, err)
	}
}

func TestFailedLoadLeavesTheManifestUnchanged(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	w := NewWriter(&out, withStores(2))
	for i := range w.Stores {
		w.Stores[i].SHA256 = sha256.Sum256([]byte{1})
		member, err := w.zip.CreateHeader(&zip.FileHeader{Name: storePrefix + w.Stores[i].Name})
		if err != nil {
			t.Fatal(err)
		}
		_, _ = member.Write([]byte{1})
	}
	name := filepath.Join(t.TempDir(), "app.backup")
	if err := errors.Join(w.Close(signer, 1), os.WriteFile(name, out.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	b, err := Scan(name)
	if err != nil {
		t.Fatal(err)
	}
	if err := b.Load(); err != nil {
		t.Fatal(err)
	}
	b.Close() // makes the next read fail
	if err := b.Load(); err == nil || len(b.Stores) != 2 {
		t.Errorf("%d stores and error %v, want 2 stores and an error", len(b.Stores), err)
	}
}
