package manual

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	gomodule "golang.org/x/mod/module"
	"golang.org/x/mod/zip"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/harness"
)

// This file simulates a new user's laptop for TestFirstHour. A module proxy in a folder lets 'go install ...@latest' get this checkout.

// laptopVersion is the only version of this module that the laptop's proxy has.
const laptopVersion = "v0.0.0-20260101000000-0123456789ab"

// laptopWithGo returns the environment of a machine that has only Go, with an empty module cache. It downloads this module from the test's
// proxy, and the dependencies from this machine's module cache.
func laptopWithGo(t *testing.T) []string {
	t.Helper()
	raw, err := exec.Command("go", "env", "-json").Output()
	var host map[string]string
	if err = errors.Join(err, json.Unmarshal(raw, &host)); err != nil {
		t.Fatal(err)
	}
	home := t.TempDir()
	bin, proxy := filepath.Join(home, "bin"), filepath.Join(home, "proxy")
	if err := errors.Join(writeModuleProxy(proxy), os.Mkdir(bin, 0o700), os.Symlink(filepath.Join(host["GOROOT"], "bin", "go"), filepath.Join(bin, "go"))); err != nil {
		t.Fatal(err)
	}
	for _, tool := range []string{"gcc", "as", "ld"} { // without a C toolchain, Go turns cgo off and cannot reuse this machine's build cache
		if path, err := exec.LookPath(tool); err == nil {
			if err := os.Symlink(path, filepath.Join(bin, tool)); err != nil {
				t.Fatal(err)
			}
		}
	}
	cache, _ := os.UserCacheDir() // has the compiled JavaScript engine
	return []string{
		"HOME=" + home, "PATH=" + bin, "XDG_CACHE_HOME=" + cache, "GOBIN=" + bin, "GOCACHE=" + host["GOCACHE"], "GOFLAGS=-modcacherw -trimpath", "GOSUMDB=off",
		"GOPROXY=file://" + proxy + ",file://" + filepath.Join(host["GOMODCACHE"], "cache", "download") + "," + host["GOPROXY"],
	}
}

// sourceFile implements zip.File for a path from the root of the repository.
type sourceFile string

func (f sourceFile) Path() string                 { return string(f) }
func (f sourceFile) Lstat() (fs.FileInfo, error)  { return os.Lstat("../../" + string(f)) }
func (f sourceFile) Open() (io.ReadCloser, error) { return os.Open("../../" + string(f)) }

// writeModuleProxy fills a folder for GOPROXY=file://, with this checkout as laptopVersion.
func writeModuleProxy(proxy string) error {
	leftOut := []string{"node_modules", "testdata", "dist", "bin", "mkosi.tools", "mkosi.cache"}
	var list []zip.File
	err := fs.WalkDir(os.DirFS(harness.Checkout()), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil || name == ".":
		case d.IsDir() && (strings.HasPrefix(d.Name(), ".") || slices.Contains(leftOut, d.Name())):
			return fs.SkipDir
		case d.Type().IsRegular():
			list = append(list, sourceFile(name))
		}
		return err
	})
	var archive bytes.Buffer
	mod, readErr := os.ReadFile("../../go.mod")
	dir := filepath.Join(proxy, repo.Module, "@v")
	err = errors.Join(err, readErr, zip.Create(&archive, gomodule.Version{Path: repo.Module, Version: laptopVersion}, list), os.MkdirAll(dir, 0o700))
	info := []byte(`{"Version":"` + laptopVersion + `","Time":"2026-01-01T00:00:00Z"}`)
	for name, content := range map[string][]byte{
		"list": nil, "../@latest": info, laptopVersion + ".info": info, laptopVersion + ".mod": mod, laptopVersion + ".zip": archive.Bytes(),
	} {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	return err
}
