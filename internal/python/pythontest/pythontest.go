// Package pythontest gives tests the interpreter that deploy/python/build has made.
package pythontest

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/internal/python"
)

// Folder returns the folder into which the build writes. It skips the test if the interpreter is not there.
func Folder(t testing.TB) string {
	t.Helper()
	// go test notices no change outside the module. In CI, it repeats the tests that read PATH; see internal/testing/testtier/tier.
	_ = os.Getenv("PATH")
	cache, _ := os.UserCacheDir()
	dir := filepath.Join(cache, "claviger")
	if _, err := os.Stat(filepath.Join(dir, python.File)); errors.Is(err, os.ErrNotExist) {
		t.Skip("the Python interpreter is not built: run deploy/python/build")
	}
	return dir
}

// Archive returns the interpreter, or skips the test.
func Archive(t testing.TB) []byte {
	t.Helper()
	archive, err := python.Current([]string{Folder(t)})
	if err != nil {
		t.Fatal(err)
	}
	return archive
}
