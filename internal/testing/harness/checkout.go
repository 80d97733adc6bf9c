package harness

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
)

// packageDir is where go test has started the tests. A test may change the working directory later.
var packageDir, _ = os.Getwd()

// Checkout returns the absolute path of a file in the repository, or of its root if there are no arguments. It panics if the test binary
// was started outside the repository.
func Checkout(path ...string) string {
	return filepath.Join(checkoutRoot(), filepath.Join(path...))
}

// checkoutRoot looks for this package's folder instead of go.mod, because the repository has nested modules.
var checkoutRoot = sync.OnceValue(func() string {
	start, err := filepath.EvalSymlinks(packageDir) // filepath.WalkDir does not enter a root that is a link
	if err != nil {
		panic(err)
	}
	for dir := start; ; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "internal", "testing", "harness")); err == nil {
			return dir
		}
		if dir == filepath.Dir(dir) {
			panic("harness: the tests must start inside the repository, not in " + packageDir)
		}
	}
})

// dependOnSources lists the repository's folders. go test reuses a result while the files and folders that the test has opened are
// unchanged, and does not see what a child process reads. Without this, it would report an old result after a change of a command.
var dependOnSources = sync.OnceFunc(func() {
	root := Checkout()
	_ = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error { // the build reports unreadable sources
		if err != nil || path == root || !entry.IsDir() {
			return nil
		}
		name := entry.Name()
		if strings.HasPrefix(name, ".") || name == "node_modules" || name == "mkosi.tools" {
			return filepath.SkipDir
		}
		return nil
	})
})
