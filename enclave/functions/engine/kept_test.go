package engine

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/tetratelabs/wazero"
)

// answering is a module whose function f returns n.
func answering(n byte) []byte {
	return []byte("\x00asm\x01\x00\x00\x00\x01\x05\x01\x60\x00\x01\x7f\x03\x02\x01\x00\x07\x05\x01\x01f\x00\x00\x0a\x06\x01\x04\x00\x41" + string(rune(n)) + "\x0b")
}

// codeRuns compiles a module with a directory for its code, runs it, and closes all.
func codeRuns(t *testing.T, module []byte, dir string) uint64 {
	t.Helper()
	e := &Engine{mode: Compiler}
	if err := e.compile(t.Context(), wazero.NewRuntimeConfigCompiler(), module, dir); err != nil {
		t.Fatal(err)
	}
	m, err := e.runtime.InstantiateModule(t.Context(), e.compiled, wazero.NewModuleConfig())
	if err != nil {
		t.Fatal(err)
	}
	got, err := m.ExportedFunction("f").Call(t.Context())
	if err := errors.Join(err, e.free(context.Background())); err != nil {
		t.Fatal(err)
	}
	return got[0]
}

// found reports whether there is whole code of a module.
func found(t *testing.T, module []byte, dir string) bool {
	t.Helper()
	k, err := openKept(dir, module)
	if err != nil {
		t.Fatal(err)
	}
	defer k.cache.Close(context.Background())
	isNew := k.fresh != ""
	if err := k.drop(); err != nil {
		t.Fatal(err)
	}
	return !isNew
}

// Code that was kept is used for its module only, and only while it is whole; whatever happened to it, functions run as they should.
func TestKeptCode(t *testing.T) {
	t.Parallel()
	dir, module := filepath.Join(t.TempDir(), "new"), answering(42)
	check := func(what string) {
		t.Helper()
		for range 2 {
			if got := codeRuns(t, module, dir); got != 42 {
				t.Errorf("%s: f returned %d", what, got)
			}
		}
		if !found(t, module, dir) {
			t.Errorf("%s: the code was not kept", what)
		}
	}
	check("first")
	if got := codeRuns(t, answering(43), dir); got != 43 {
		t.Errorf("another module returned %d", got)
	}
	k, err := openKept(dir, module)
	if err != nil {
		t.Fatal(err)
	}
	var files []string
	if err := filepath.WalkDir(k.place, func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			files = append(files, path)
		}
		return err
	}); err != nil || len(files) != 2 {
		t.Fatalf("%q: %v", files, err)
	}
	for _, file := range files {
		for name, change := range map[string]func([]byte) []byte{
			"a changed byte": func(b []byte) []byte { b[len(b)/2] ^= 1; return b },
			"cut":            func(b []byte) []byte { return b[:len(b)/2] },
			"longer":         func(b []byte) []byte { return append(b, 0) },
			"empty":          func([]byte) []byte { return nil },
		} {
			raw, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(file, change(raw), 0o600); err != nil {
				t.Fatal(err)
			}
			if found(t, module, dir) {
				t.Errorf("%s, %s: it would have run", filepath.Base(file), name)
			}
			check(filepath.Base(file) + ", " + name)
		}
	}
}

// Two that compile at once do not disturb each other, and code that nobody needs any more goes.
func TestKeptCodeIsShared(t *testing.T) {
	t.Parallel()
	dir, module := t.TempDir(), answering(7)
	var both [2]*kept
	for i := range both {
		var err error
		if both[i], err = openKept(dir, module); err != nil {
			t.Fatal(err)
		}
	}
	old := filepath.Join(dir, "old")
	long := time.Now().Add(-2 * unusedCode)
	if err := errors.Join(os.Mkdir(old, 0o700), os.Chtimes(old, long, long)); err != nil {
		t.Fatal(err)
	}
	for _, k := range both {
		k.keep()
	}
	left, err := os.ReadDir(dir)
	if err != nil || len(left) != 1 || left[0].Name() != filepath.Base(both[0].place) {
		t.Errorf("%v is left: %v", left, err)
	}
}

func TestEachCompilerHasItsPlace(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	codeRuns(t, answering(1), dir)
	folder := must(filepath.Glob(filepath.Join(dir, "*", keptFiles, "*")))[0]
	if place := filepath.Dir(filepath.Dir(folder)); !strings.HasSuffix(place, "-"+filepath.Base(folder)) {
		t.Errorf("wazero writes to %s", folder)
	}
}

// Where no code can be kept, it is compiled each time.
func TestNoPlaceForCode(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{"", file, filepath.Join(file, "below"), strings.Repeat("x", 5000)} {
		if got := codeRuns(t, answering(9), dir); got != 9 {
			t.Errorf("%.20q: f returned %d", dir, got)
		}
	}
}

// Another process may change or remove kept code while wazero uses it.
func TestHostsModuleOutlivesItsKeptCode(t *testing.T) {
	t.Parallel()
	e, code := &Engine{mode: Compiler, keptDir: t.TempDir(), limits: engineFor(t).limits}, exportsF("").Bytes()
	must(e.newModule(t.Context(), code, true))
	place := must(filepath.Glob(filepath.Join(e.keptDir, "*")))[0]
	file := must(filepath.Glob(filepath.Join(place, keptFiles, "*", "*")))[0]
	if err := os.WriteFile(file, []byte("no code"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(place, keptSum), must(sumOf(place)), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := e.newModule(t.Context(), code, true); err != nil {
		t.Error(err)
	}
}
