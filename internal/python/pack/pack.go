// Package pack collects the files of a Python project for its bundle.
//
// A bundle contains the project's .py files, and all files in the folders packages and assets. Other files are excluded, because they
// may be keys or data. The result is the same on every machine: line endings in Python files become LF, and the files in which pip
// records a particular installation are excluded.
package pack

import (
	"bytes"
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/python"
	"github.com/claviger/claviger/internal/textfile"
)

var (
	testName      = lazyregexp.New(`^(test_.*|.*_test)\.py$`)
	nativeLibrary = lazyregexp.New(`\.(so(\.[0-9]+)*|pyd|dylib|dll)$`)
	// nativeModule matches a native module of a package, such as _speedups.cpython-313-x86_64-linux-gnu.so. The first group is the module's
	// path without any extension.
	nativeModule = lazyregexp.New(`^(packages/(?:.*/)?\w+)(\.[\w-]+)?\.(so|pyd)$`)
	// excluded matches the files and folders that are never part of a bundle.
	excluded = lazyregexp.New(`(^|/)(\.[^/]+|__pycache__)$|^(build|node_modules|typings|packages/bin)$|\.dist-info/(RECORD|INSTALLER|REQUESTED|direct_url\.json)$`)
)

// maxReadBytes limits how much is read. It exceeds the size of a bundle, to allow for tests and for CRLF line endings.
const maxReadBytes = 2 * python.MaxBundle

// nativeStandIn is the source that replaces a native module. Packages such as MarkupSafe and PyYAML catch its error, and fall back to pure
// Python.
const nativeStandIn = `raise ModuleNotFoundError(f"{__name__} is a native extension, and functions run only pure Python", name=__name__)` + "\n"

// Sources returns the files of a project's bundle, and separately its test files. Both are keyed by slash-separated paths.
func Sources(dir string) (files, tests map[string][]byte, err error) {
	root, err := os.OpenRoot(dir) // a symbolic link must not lead to the user's other files
	if err != nil {
		return nil, nil, err
	}
	defer root.Close()

	c := &collector{root: root, files: map[string][]byte{}, tests: map[string][]byte{}, sizes: map[string]int64{}}
	err = fs.WalkDir(root.FS(), ".", c.visit)
	if err == nil && c.total > maxReadBytes {
		return nil, nil, fmt.Errorf("the project has %d bytes of code and assets, and at most %d can be deployed. Most of it: %s\n"+
			"No setting of limits.bundle allows more. Keep large data in kv, or split the project",
			c.total, python.MaxBundle, describeLargest(c.sizes))
	}
	return c.files, c.tests, err
}

// collector gathers the files of a project while Sources walks its folder.
type collector struct {
	root  *os.Root
	files map[string][]byte
	tests map[string][]byte
	sizes map[string]int64 // also of the files that were not read because of maxReadBytes
	total int64            // the sum of sizes
}

// visit is an fs.WalkDirFunc that decides whether a file belongs to the project.
func (c *collector) visit(name string, d fs.DirEntry, err error) error {
	if err != nil || name == "." {
		return err
	}
	inPackagesOrAssets := strings.HasPrefix(name, "packages/") || strings.HasPrefix(name, "assets/")
	switch {
	case d.IsDir() && (excluded.MatchString(name) || isVirtualEnv(c.root, name)):
		return fs.SkipDir
	case d.IsDir(), excluded.MatchString(name):
		return nil
	case nativeLibrary.MatchString(name) && strings.HasPrefix(name, "packages/"):
		// A native module is replaced by nativeStandIn, unless there is a Python file with its name. m[1] is the module's path
		// without an extension.
		if m := nativeModule.FindStringSubmatch(name); m != nil && c.files[m[1]+".py"] == nil {
			c.files[m[1]+".py"] = []byte(nativeStandIn)
		}
		return nil
	case nativeLibrary.MatchString(name):
		return fmt.Errorf("%s is a native extension, and functions run only pure Python: remove it", name)
	case d.Type() == fs.ModeSymlink && (name == "packages" || name == "assets"):
		// Do not skip the link silently. addFile reports it as an error.
	case !inPackagesOrAssets && path.Ext(name) != ".py":
		return nil
	}

	if !inPackagesOrAssets && testName.MatchString(d.Name()) {
		return c.addFile(c.tests, name)
	}
	return c.addFile(c.files, name)
}

// addFile reads a regular file into dst. Beyond maxReadBytes it only records the file's size, for the error message.
func (c *collector) addFile(dst map[string][]byte, name string) error {
	info, err := c.root.Lstat(name)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() { // even a link inside the project could point to a secret, such as owner.key
		return fmt.Errorf("%s is a link or a special file: replace it with a copy", name)
	}
	c.sizes[name] = info.Size()
	c.total += info.Size()
	if c.total > maxReadBytes {
		return nil
	}
	dst[name], err = readSource(c.root, name)
	return err
}

// Largest names the packages and files that contribute most to a bundle, with their sizes.
func Largest(files map[string][]byte) string {
	sizes := map[string]int64{}
	for name, content := range files {
		sizes[name] = int64(len(content))
	}
	return describeLargest(sizes)
}

// describeLargest groups files by the first two elements of their paths, and lists the five largest groups.
func describeLargest(fileSizes map[string]int64) string {
	groupSizes := map[string]int64{}
	for name, size := range fileSizes {
		parts := strings.SplitN(name, "/", 3)
		groupSizes[path.Join(parts[:min(2, len(parts))]...)] += size
	}
	largestFirst := func(a, b string) int { return cmp.Or(cmp.Compare(groupSizes[b], groupSizes[a]), cmp.Compare(a, b)) }
	names := slices.SortedFunc(maps.Keys(groupSizes), largestFirst)
	names = names[:min(5, len(names))]
	for i, name := range names {
		names[i] = fmt.Sprintf("%s %d KB", name, (groupSizes[name]+999)/1000) // rounded up
	}
	return strings.Join(names, ", ")
}

// isVirtualEnv reports whether a folder is a virtual environment.
func isVirtualEnv(root *os.Root, dir string) bool {
	_, err := root.Stat(dir + "/pyvenv.cfg")
	return err == nil
}

// readSource reads a file. In a Python file, it removes a byte-order mark, and converts UTF-16 to UTF-8 and CRLF to LF.
func readSource(root *os.Root, name string) ([]byte, error) {
	content, err := root.ReadFile(name)
	if err != nil || path.Ext(name) != ".py" {
		return content, err
	}
	content, err = textfile.Decode(content) // a file without a mark may declare any encoding to Python
	if err := cmp.Or(err, textfile.CheckNoZeros(content)); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return bytes.ReplaceAll(content, []byte("\r\n"), []byte("\n")), nil
}
