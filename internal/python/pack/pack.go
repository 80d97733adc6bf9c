// Package pack collects the files of a project in Python.
//
// A bundle has the project's .py files, and all files below packages and assets. Other files stay out, because they may be keys or data.
// The result is the same on every machine: line ends of Python become LF, and the files that pip writes about one installation stay out.
package pack

import (
	"bytes"
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/python"
)

var (
	testName = regexp.MustCompile(`^(test_.*|.*_test)\.py$`)
	native   = regexp.MustCompile(`\.(so(\.[0-9]+)*|pyd|dylib|dll)$`)
	// extension matches a native module of a package, such as _speedups.cpython-313-x86_64-linux-gnu.so.
	extension = regexp.MustCompile(`^(packages/(?:.*/)?\w+)(\.[\w-]+)?\.(so|pyd)$`)
	// skipped matches what is never part of a bundle.
	skipped = regexp.MustCompile(`(^|/)(\.[^/]+|__pycache__)$|^(build|node_modules|typings|packages/bin)$|\.dist-info/(RECORD|INSTALLER|REQUESTED|direct_url\.json)$`)
)

// most bounds what is read. It leaves room for tests and for line ends that shrink.
const most = 2 * python.MaxBundle

// nativeStandIn takes the place of a native module. Packages such as MarkupSafe and PyYAML catch its error, and go on in pure Python.
const nativeStandIn = `raise ModuleNotFoundError(f"{__name__} is a native extension, and functions run only pure Python", name=__name__)` + "\n"

// Sources returns the files of a project's bundle, and its files with tests, by their paths with slashes.
func Sources(dir string) (files, tests map[string][]byte, err error) {
	root, err := os.OpenRoot(dir) // a link must not lead to other files of the person who deploys
	if err != nil {
		return nil, nil, err
	}
	defer root.Close()
	files, tests = map[string][]byte{}, map[string][]byte{}
	sizes, total := map[string]int64{}, int64(0)
	err = fs.WalkDir(root.FS(), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		whole := strings.HasPrefix(name, "packages/") || strings.HasPrefix(name, "assets/")
		switch {
		case d.IsDir() && (skipped.MatchString(name) || isEnvironment(root, name)):
			return fs.SkipDir
		case d.IsDir(), skipped.MatchString(name):
			return nil
		case native.MatchString(name) && strings.HasPrefix(name, "packages/"):
			if m := extension.FindStringSubmatch(name); m != nil && files[m[1]+".py"] == nil { // a source of that name replaces it
				files[m[1]+".py"] = []byte(nativeStandIn)
			}
			return nil
		case native.MatchString(name):
			return fmt.Errorf("%s is a native extension, and functions run only pure Python: remove it", name)
		case d.Type() == fs.ModeSymlink && (name == "packages" || name == "assets"): // read refuses it
		case !whole && path.Ext(name) != ".py":
			return nil
		}
		info, err := root.Lstat(name)
		if err != nil {
			return err
		}
		if !info.Mode().IsRegular() { // even a link inside the project could name owner.key
			return fmt.Errorf("%s is a link or a special file: replace it with a copy", name)
		}
		sizes[name] = info.Size()
		if total += info.Size(); total > most { // the rest is only measured
			return nil
		}
		content, err := read(root, name)
		if !whole && testName.MatchString(d.Name()) {
			tests[name] = content
		} else {
			files[name] = content
		}
		return err
	})
	if err == nil && total > most {
		return nil, nil, fmt.Errorf("the project has %d bytes of code and assets, and at most %d can be deployed. Most of it: %s\n"+
			"No setting of limits.bundle allows more. Keep large data in kv, or split the project", total, python.MaxBundle, largest(sizes))
	}
	return files, tests, err
}

// Largest names the packages and files that take most of a bundle.
func Largest(files map[string][]byte) string {
	sizes := map[string]int64{}
	for name, content := range files {
		sizes[name] = int64(len(content))
	}
	return largest(sizes)
}

func largest(files map[string]int64) string {
	sizes := map[string]int64{}
	for name, size := range files {
		parts := strings.SplitN(name, "/", 3)
		sizes[path.Join(parts[:min(2, len(parts))]...)] += size
	}
	names := slices.SortedFunc(maps.Keys(sizes), func(a, b string) int { return cmp.Or(cmp.Compare(sizes[b], sizes[a]), cmp.Compare(a, b)) })
	names = names[:min(5, len(names))]
	for i, name := range names {
		names[i] = fmt.Sprintf("%s %d KB", name, (sizes[name]+999)/1000)
	}
	return strings.Join(names, ", ")
}

// isEnvironment reports whether a folder is a virtual environment.
func isEnvironment(root *os.Root, dir string) bool {
	_, err := root.Stat(dir + "/pyvenv.cfg")
	return err == nil
}

func read(root *os.Root, name string) ([]byte, error) {
	content, err := root.ReadFile(name)
	if err != nil || path.Ext(name) != ".py" {
		return content, err
	}
	if bytes.HasPrefix(content, []byte{0xff, 0xfe}) || bytes.HasPrefix(content, []byte{0xfe, 0xff}) {
		return nil, fmt.Errorf("%s is saved as UTF-16, which Python does not read: save it as UTF-8", name)
	}
	return bytes.ReplaceAll(bytes.TrimPrefix(content, []byte("\ufeff")), []byte("\r\n"), []byte("\n")), nil
}
