package engine

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
)

// moduleReturning is a module whose function f returns n.
func moduleReturning(n byte) []byte {
	return []byte("\x00asm\x01\x00\x00\x00\x01\x05\x01\x60\x00\x01\x7f\x03\x02\x01\x00\x07\x05\x01\x01f\x00\x00\x0a\x06\x01\x04\x00\x41" + string(rune(n)) + "\x0b")
}

// runWithCodeCache compiles a module with a directory for its code, and runs it. It also returns how often it has compiled.
func runWithCodeCache(t *testing.T, module []byte, dir string) (result uint64, attempts int) {
	t.Helper()
	var m api.Module
	err := withCodeCache(dir, module, wazero.NewRuntimeConfigCompiler(), func(rc wazero.RuntimeConfig) (err error) {
		attempts++
		m, err = wazero.NewRuntimeWithConfig(t.Context(), rc).Instantiate(t.Context(), module)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return must(m.ExportedFunction("f").Call(t.Context()))[0], attempts
}

// Cached machine code is used only for its own module, and a damaged cache entry is replaced.
func TestKeptCode(t *testing.T) {
	t.Parallel()
	dir, module := filepath.Join(t.TempDir(), "new"), moduleReturning(42)
	runWithCodeCache(t, module, dir)
	file := must(filepath.Glob(filepath.Join(dir, "*", "*", "*")))[0]
	if got, _ := runWithCodeCache(t, moduleReturning(43), dir); got != 43 {
		t.Errorf("another module returned %d; want 43", got)
	}
	whole := must(os.ReadFile(file))
	at := len(whole) - 12 // before the checksum and two empty tables
	for name, damaged := range map[string][]byte{
		"a changed instruction": slices.Concat(whole[:at], []byte{^whole[at]}, whole[at+1:]),
		"cut":                   whole[:len(whole)/2], "empty": nil, "no code": []byte("no code"),
	} {
		if err := os.WriteFile(file, damaged, 0o600); err != nil {
			t.Fatal(err)
		}
		for _, want := range []int{2, 1, 1} { // the first run fails on the damaged entry, and compiles again
			if got, attempts := runWithCodeCache(t, module, dir); got != 42 || attempts != want {
				t.Errorf("%s: f returned %d after %d attempts; want 42 after %d", name, got, attempts, want)
			}
		}
		if !bytes.Equal(must(os.ReadFile(file)), whole) {
			t.Errorf("%s: the cache entry was not restored", name)
		}
	}
}

func TestUnusedCodeIsRemoved(t *testing.T) {
	t.Parallel()
	dir, long := t.TempDir(), time.Now().Add(-2*codeCacheMaxAge)
	runWithCodeCache(t, moduleReturning(7), dir)
	used := must(filepath.Glob(filepath.Join(dir, "*")))
	runWithCodeCache(t, moduleReturning(8), dir)
	for _, folder := range must(filepath.Glob(filepath.Join(dir, "*"))) {
		if err := os.Chtimes(folder, long, long); err != nil {
			t.Fatal(err)
		}
	}
	runWithCodeCache(t, moduleReturning(7), dir)
	if left := must(filepath.Glob(filepath.Join(dir, "*"))); !slices.Equal(left, used) {
		t.Errorf("%v is left, want %v", left, used)
	}
}

// Without a usable cache directory, the module is compiled each time.
func TestUnusableCodeCacheIsIgnored(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{"", file, filepath.Join(file, "below"), strings.Repeat("x", 5000)} {
		if got, _ := runWithCodeCache(t, moduleReturning(9), dir); got != 9 {
			t.Errorf("%.20q: f returned %d; want 9", dir, got)
		}
	}
}
