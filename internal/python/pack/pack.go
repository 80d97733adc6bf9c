// Package pack collects the files of a project in Python.
//
// A bundle has the project's .py files, and all files below packages and assets. Other files stay out, because they may be keys or data.
// The result is the same on every machine: line ends of Python become LF, and the files that pip writes about one installation stay out.
package pack

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
)

var (
	testName = regexp.MustCompile(`^(test_.*|.*_test)\.py$`)
	native   = regexp.MustCompile(`\.(so(\.[0-9]+)*|pyd|dylib|dll)$`)
	// skipped matches what is never part of a bundle.
	skipped = regexp.MustCompile(`(^|/)(\.[^/]+|__pycache__)$|^(build|node_modules|typings|packages/bin)$|\.dist-info/(RECORD|INSTALLER|REQUESTED|direct_url\.json)$`)
)

// most bounds what is read. The limit of a bundle is lower, and has its own message.
const most = 64 << 20

// Sources returns the files of a project's bundle, and its files with tests, by their paths with slashes.
func Sources(dir string) (files, tests map[string][]byte, err error) {
	root, err := os.OpenRoot(dir) // a link must not lead to other files of the person who deploys
	if err != nil {
		return nil, nil, err
	}
	defer root.Close()
	files, tests = map[string][]byte{}, map[string][]byte{}
	room := int64(most)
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
		case native.MatchString(name):
			return fmt.Errorf("%s is a native extension, and functions run only pure Python: remove it, or use a package without one", name)
		case d.Type() == fs.ModeSymlink && (name == "packages" || name == "assets"): // read refuses it
		case !whole && path.Ext(name) != ".py":
			return nil
		}
		content, err := read(root, name, &room)
		if !whole && testName.MatchString(d.Name()) {
			tests[name] = content
		} else {
			files[name] = content
		}
		return err
	})
	return files, tests, err
}

// isEnvironment reports whether a folder is a virtual environment.
func isEnvironment(root *os.Root, dir string) bool {
	_, err := root.Stat(dir + "/pyvenv.cfg")
	return err == nil
}

func read(root *os.Root, name string, room *int64) ([]byte, error) {
	info, err := root.Lstat(name)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() { // even a link inside the project could name owner.key
		return nil, fmt.Errorf("%s is a link or a special file: put a copy in its place", name)
	}
	if *room -= info.Size(); *room < 0 {
		return nil, fmt.Errorf("with %s, the project has more than %d MiB of code and assets", name, most>>20)
	}
	content, err := root.ReadFile(name)
	if err != nil || path.Ext(name) != ".py" {
		return content, err
	}
	if bytes.HasPrefix(content, []byte{0xff, 0xfe}) || bytes.HasPrefix(content, []byte{0xfe, 0xff}) {
		return nil, fmt.Errorf("%s is saved as UTF-16, which Python does not read: save it as UTF-8", name)
	}
	return bytes.ReplaceAll(bytes.TrimPrefix(content, []byte("\ufeff")), []byte("\r\n"), []byte("\n")), nil
}
