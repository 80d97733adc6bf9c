package main

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"golang.org/x/tools/go/packages"

	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestFindsErrorsOfOtherSystemsAndTags(t *testing.T) {
	testtier.Long(t)
	dir := t.TempDir()
	err := os.CopyFS(dir, fstest.MapFS{
		"go.mod":  {Data: []byte("module m\n\ngo 1.26\n")},
		"lock.go": {Data: []byte("package m\nimport \"syscall\"\nfunc lock() { syscall.Flock(0, 0) }\n")},
		"ego.go":  {Data: []byte("//go:build ego\n\npackage m\nfunc start() { missing() }\n")},
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ system, tags, want string }{
		{"linux", "", ""},
		{"windows", "", "undefined: syscall.Flock"},
		{"linux", "ego", "undefined: missing"},
	} {
		cfg := &packages.Config{Dir: dir, Env: append(os.Environ(), "GOOS="+c.system), BuildFlags: []string{"-tags=" + c.tags}}
		_, err := check(cfg, "./...")
		switch {
		case c.want == "" && err != nil:
			t.Errorf("%s: %v", c.system, err)
		case c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)):
			t.Errorf("%s with the tags %q: got %v, want %q", c.system, c.tags, err, c.want)
		}
	}
}
