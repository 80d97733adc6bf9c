package files_test

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"syscall"
	"testing"

	"pgregory.net/rapid"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// pair is the same open file in the file system and in the model.
type pair struct {
	ours   *files.File
	theirs *os.File
	dir    bool
}

// modelTest is a file system beside a plain directory of the operating system, which
// is the model: the same operations have the same results.
type modelTest struct {
	m     *persist.Map
	fs    *files.FS
	root  string
	open  []pair
	count map[string]int // operations that succeeded
	hurry bool           // commits and steps are small
}

var (
	names   = rapid.SampledFrom([]string{"a", "b", "c", "ü"})
	perms   = rapid.SampledFrom([]fs.FileMode{0o600, 0o644, 0o700, 0o755})
	offsets = rapid.OneOf(rapid.Int64Range(0, 20000), rapid.SampledFrom([]int64{0, 1, 4095, 4096, 4097, 8192, 300000, 1 << 20}))
)

func drawPath(t *rapid.T) string {
	return path.Join(rapid.SliceOfN(names, 1, 3).Draw(t, "path")...)
}

func bytesOf(t *rapid.T) []byte {
	n := rapid.OneOf(rapid.IntRange(0, 300), rapid.SampledFrom([]int{4096, 4095, 8192, 9000, 270000})).Draw(t, "size")
	b := make([]byte, n)
	seed := rapid.Byte().Draw(t, "seed")
	for i := range b {
		b[i] = seed + byte(i*i>>3)
	}
	return b
}

func (w *modelTest) modelPath(name string) string {
	return filepath.Join(w.root, filepath.FromSlash(name))
}

// classifyError reduces an error to the sentinel that programs would test for.
func classifyError(err error) string {
	for _, e := range []error{io.EOF, fs.ErrClosed, syscall.ENOTEMPTY, syscall.ENOTDIR, syscall.EISDIR, syscall.EBADF, fs.ErrNotExist, fs.ErrExist, fs.ErrInvalid, syscall.EINVAL} {
		if errors.Is(err, e) {
			if e == syscall.EINVAL {
				e = fs.ErrInvalid
			}
			return e.Error()
		}
	}
	return fmt.Sprint(err)
}

func (w *modelTest) wantSameOutcome(t *rapid.T, op string, ours, theirs error) bool {
	t.Helper()
	if classifyError(ours) != classifyError(theirs) {
		t.Fatalf("%s: %v, the operating system says %v", op, ours, theirs)
	}
	var p *fs.PathError
	if ours != nil && ours != io.EOF && !errors.As(ours, &p) {
		t.Fatalf("%s: %T is no *fs.PathError", op, ours)
	}
	if ours == nil {
		w.count[op]++
	}
	return ours == nil
}

func (w *modelTest) runPathOperation(t *rapid.T) {
	p, q := drawPath(t), drawPath(t)
	perm := perms.Draw(t, "perm")
	switch op := rapid.SampledFrom([]string{"mkdir", "mkdir", "mkdirall", "remove", "removeall", "rename", "rename", "chmod", "truncate"}).Draw(t, "op"); op {
	case "mkdir":
		w.wantSameOutcome(t, op, w.fs.Mkdir(p, perm), os.Mkdir(w.modelPath(p), perm))
	case "mkdirall":
		w.wantSameOutcome(t, op, w.fs.MkdirAll(p, perm), os.MkdirAll(w.modelPath(p), perm))
	case "remove":
		remove := w.fs.Remove
		if w.hurry {
			remove = w.fs.RemoveSync
		}
		w.wantSameOutcome(t, op, remove(p), os.Remove(w.modelPath(p)))
	case "removeall":
		w.wantSameOutcome(t, op, w.fs.RemoveAll(p), os.RemoveAll(w.modelPath(p)))
	case "rename":
		w.wantSameOutcome(t, op, w.fs.Rename(p, q), os.Rename(w.modelPath(p), w.modelPath(q)))
	case "chmod":
		w.wantSameOutcome(t, op, w.fs.Chmod(p, perm), os.Chmod(w.modelPath(p), perm))
	case "truncate":
		size := offsets.Draw(t, "size")
		w.wantSameOutcome(t, op, w.fs.Truncate(p, size), os.Truncate(w.modelPath(p), size))
	}
}

// writeFile compares WriteFile. In the model it renames a new file over the old one, because package files replaces the file too.
func (w *modelTest) writeFile(t *rapid.T) {
	p, data, perm := drawPath(t), bytesOf(t), perms.Draw(t, "perm")
	theirs := func() error {
		name := w.modelPath(p)
		st, err := os.Stat(name)
		if err == nil && st.IsDir() {
			return syscall.EISDIR
		}
		if err == nil {
			perm = st.Mode().Perm()
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := os.WriteFile(name+".new", data, perm); err != nil {
			return err
		}
		return os.Rename(name+".new", name)
	}
	w.wantSameOutcome(t, "writefile", w.fs.WriteFile(p, data, perm), theirs())
}

func (w *modelTest) openFile(t *rapid.T) {
	if len(w.open) >= 6 {
		w.closeFile(t)
	}
	p, perm := drawPath(t), perms.Draw(t, "perm")
	flag := rapid.SampledFrom([]int{os.O_RDONLY, os.O_WRONLY, os.O_RDWR}).Draw(t, "access")
	for _, f := range []int{os.O_CREATE, os.O_EXCL, os.O_TRUNC, os.O_APPEND} {
		if rapid.IntRange(0, 2).Draw(t, "flag") == 0 {
			flag |= f
		}
	}
	if flag&os.O_CREATE == 0 {
		flag &^= os.O_EXCL // has no meaning
	}
	ours, err := w.fs.OpenFile(p, flag, perm)
	theirs, terr := os.OpenFile(w.modelPath(p), flag, perm)
	if w.wantSameOutcome(t, "open", err, terr) {
		st, err := theirs.Stat()
		if err != nil {
			t.Fatal(err)
		}
		w.open = append(w.open, pair{ours, theirs, st.IsDir()})
	}
}

func (w *modelTest) closeFile(t *rapid.T) {
	i := rapid.IntRange(0, len(w.open)-1).Draw(t, "handle")
	w.wantSameOutcome(t, "close", w.open[i].ours.Close(), w.open[i].theirs.Close())
	w.open = append(w.open[:i], w.open[i+1:]...)
}

func (w *modelTest) runFileOperation(t *rapid.T) {
	if len(w.open) == 0 {
		w.openFile(t)
		return
	}
	p := rapid.SampledFrom(w.open).Draw(t, "file")
	if p.dir {
		return
	}
	off := offsets.Draw(t, "offset")
	switch op := rapid.SampledFrom([]string{"write", "write", "writeat", "writeat", "read", "readat", "seek", "ftruncate", "fstat"}).Draw(t, "use"); op {
	case "write", "writeat":
		data := bytesOf(t)
		write := func(f io.Writer, g io.WriterAt) (int, error) {
			if op == "write" {
				return f.Write(data)
			}
			return g.WriteAt(data, off)
		}
		n, err := write(p.ours, p.ours)
		m, terr := write(p.theirs, p.theirs)
		if terr != nil && classifyError(terr) == "os: invalid use of WriteAt on file opened with O_APPEND" {
			terr = err // each side has its own wording
		}
		w.wantSameOutcome(t, op, err, terr)
		if n != m {
			t.Fatalf("%s: %d bytes, want %d", op, n, m)
		}
	case "read", "readat":
		ours, theirs := make([]byte, rapid.SampledFrom([]int{0, 10, 5000, 300000}).Draw(t, "want")), []byte(nil)
		theirs = make([]byte, len(ours))
		read := func(f io.Reader, g io.ReaderAt, b []byte) (int, error) {
			if op == "read" {
				return io.ReadFull(f, b)
			}
			return g.ReadAt(b, off)
		}
		n, err := read(p.ours, p.ours, ours)
		m, terr := read(p.theirs, p.theirs, theirs)
		if errors.Is(err, io.ErrUnexpectedEOF) && errors.Is(terr, io.ErrUnexpectedEOF) {
			err, terr = io.EOF, io.EOF
		}
		if err != nil && n > 0 {
			w.count[op]++
		}
		w.wantSameOutcome(t, op, err, terr)
		if n != m || string(ours[:n]) != string(theirs[:m]) {
			t.Fatalf("%s of %d at %d: %d bytes, want %d", op, len(ours), off, n, m)
		}
	case "seek":
		whence := rapid.IntRange(0, 2).Draw(t, "whence")
		off := off * int64(rapid.SampledFrom([]int{1, 1, -1}).Draw(t, "sign"))
		n, err := p.ours.Seek(off, whence)
		m, terr := p.theirs.Seek(off, whence)
		w.wantSameOutcome(t, op, err, terr)
		if n != m {
			t.Fatalf("seek: %d, want %d", n, m)
		}
	case "ftruncate":
		truncate := p.ours.Truncate
		if w.hurry {
			truncate = p.ours.TruncateSync
		}
		w.wantSameOutcome(t, op, truncate(off), p.theirs.Truncate(off))
	case "fstat":
		a, err := p.ours.Stat()
		b, terr := p.theirs.Stat()
		if w.wantSameOutcome(t, op, err, terr) && (a.Size() != b.Size() || a.Mode() != b.Mode()) {
			t.Fatalf("stat: %v, want %v", a, b)
		}
	}
}

// reopenFS closes everything and opens it from the map.
func (w *modelTest) reopenFS(t *rapid.T) {
	for len(w.open) > 0 {
		w.closeFile(t)
	}
	if err := w.fs.Close(); err != nil {
		t.Fatal(err)
	}
	var err error
	if w.fs, err = files.Open(t.Context(), w.m, noAutoCommit); err != nil {
		t.Fatal(err)
	}
	if w.hurry {
		w.fs.Hurry()
	}
	w.count["again"]++
}

// renderTree renders a file system with all its contents.
func renderTree(t interface{ Fatal(...any) }, f fs.FS) string {
	out := ""
	err := fs.WalkDir(f, ".", func(p string, d fs.DirEntry, err error) error {
		if err != nil || p == "." {
			return err
		}
		i, err := d.Info()
		if err != nil {
			return err
		}
		out += fmt.Sprintf("%s %v", p, i.Mode())
		if !d.IsDir() {
			b, err := fs.ReadFile(f, p)
			if err != nil {
				return err
			}
			out += fmt.Sprintf(" %d %x", len(b), checksumOf(b))
		}
		out += "\n"
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func (w *modelTest) compareTrees(t *rapid.T) {
	if ours, theirs := renderTree(t, w.fs), renderTree(t, os.DirFS(w.root)); ours != theirs {
		t.Fatalf("the file system has\n%s\nthe directory\n%s", ours, theirs)
	}
}

// TestMatchesTheOperatingSystem does the same with a file system and with a plain
// directory, and compares every result and what there is in the end.
func TestMatchesTheOperatingSystem(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	total := map[string]int{}
	rapid.Check(t, func(rt *rapid.T) {
		root, err := os.MkdirTemp(t.TempDir(), "")
		if err != nil {
			rt.Fatal(err)
		}
		m := newMap(t)
		w := &modelTest{m: m, fs: openFS(t, m, noAutoCommit), root: root, count: total, hurry: rapid.Bool().Draw(rt, "hurry")}
		if w.hurry {
			w.fs.Hurry()
		}
		defer func() {
			for _, p := range w.open {
				p.ours.Close()
				p.theirs.Close()
			}
			w.fs.Close()
			m.Close()
			os.RemoveAll(root)
		}()
		rt.Repeat(map[string]func(*rapid.T){
			"names":  w.runPathOperation,
			"names2": w.runPathOperation,
			"write":  w.writeFile,
			"open":   w.openFile,
			"open2":  w.openFile,
			"use":    w.runFileOperation,
			"use2":   w.runFileOperation,
			"use3":   w.runFileOperation,
			"sync":   func(t *rapid.T) { w.wantSameOutcome(t, "sync", w.fs.Sync(), nil) },
			"again":  w.reopenFS,
			"":       w.compareTrees,
		})
	})
	for _, op := range []string{"mkdir", "mkdirall", "remove", "removeall", "rename", "chmod", "truncate", "writefile", "open", "write", "writeat", "read", "readat", "seek", "ftruncate", "again"} {
		if total[op] == 0 {
			t.Errorf("%s never succeeded: the test does not test it", op)
		}
	}
}
