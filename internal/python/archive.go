package python

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
)

const (
	// File is the name of the archive in a release. Archives of other releases can lie beside it, with more before the extension.
	File = "claviger-python" + extension
	// Variable names one more folder with archives.
	Variable = "CLAVIGER_PYTHON"
	// MaxArchive leaves room for the largest bundle in the transaction of a deployment.
	MaxArchive = 10 << 20

	extension   = ".tar.gz"
	maxUnpacked = 48 << 20
)

// ErrMissing says that no folder has the archive.
var ErrMissing = errors.New("the Python interpreter is not installed")

// Folders returns where a program looks for archives: $CLAVIGER_PYTHON alone if it is set, or beside the program and in the user's cache.
func Folders(getenv func(string) string) (folders []string) {
	if dir := getenv(Variable); dir != "" {
		return []string{dir}
	}
	if program, err := os.Executable(); err == nil {
		folders = append(folders, filepath.Dir(program))
	}
	if cache, err := os.UserCacheDir(); err == nil {
		folders = append(folders, filepath.Join(cache, "claviger"))
	}
	return folders
}

// Current returns the archive for new projects.
func Current(folders []string) ([]byte, error) {
	for _, dir := range folders {
		if archive, err := read(filepath.Join(dir, File)); !errors.Is(err, os.ErrNotExist) {
			return archive, err
		}
	}
	return nil, ErrMissing
}

// Find returns the archive with this hash. The folders need no trust.
func Find(folders []string, hash Hash) ([]byte, error) {
	for _, dir := range folders {
		entries, _ := os.ReadDir(dir) // most folders have no archive
		for _, e := range entries {
			if !strings.HasPrefix(e.Name(), strings.TrimSuffix(File, extension)) || !strings.HasSuffix(e.Name(), extension) {
				continue
			}
			if archive, err := read(filepath.Join(dir, e.Name())); err == nil && HashOf(archive) == hash {
				return archive, nil
			}
		}
	}
	return nil, ErrMissing
}

func read(name string) ([]byte, error) {
	if info, err := os.Stat(name); err == nil && !info.Mode().IsRegular() { // a pipe would block
		return nil, fmt.Errorf("%s is not a file", name)
	}
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	archive, err := io.ReadAll(io.LimitReader(f, MaxArchive+1))
	if len(archive) > MaxArchive {
		return nil, fmt.Errorf("%s has more than %d MiB", name, MaxArchive>>20)
	}
	return archive, err
}

// Interpreter is an unpacked archive.
type Interpreter struct {
	Module  []byte            // WebAssembly
	Library map[string][]byte // the standard library and package claviger, by their paths in the sandbox
	Typings map[string][]byte // the source of package claviger, for editors
}

// Unpack reads an archive, unless it has another hash.
func Unpack(archive []byte, hash Hash) (*Interpreter, error) {
	if HashOf(archive) != hash {
		return nil, fmt.Errorf("%w: the archive's hash is not %s", ErrMissing, hash)
	}
	in, err := unpack(archive)
	if err != nil {
		return nil, fmt.Errorf("the archive %s is not a Python interpreter: %w", hash, err)
	}
	return in, nil
}

func unpack(archive []byte) (*Interpreter, error) {
	z, err := gzip.NewReader(bytes.NewReader(archive))
	if err != nil {
		return nil, err
	}
	in := &Interpreter{Library: map[string][]byte{}, Typings: map[string][]byte{}}
	files, room := tar.NewReader(io.LimitReader(z, maxUnpacked)), int64(maxUnpacked)
	for {
		h, err := files.Next()
		if err == io.EOF && in.Module != nil {
			return in, nil
		}
		if err != nil {
			return nil, err
		}
		if room -= h.Size; h.Size < 0 || room < 0 || !filepath.IsLocal(h.Name) {
			return nil, fmt.Errorf("%.80q is too large, or is not a valid path", h.Name)
		}
		content := make([]byte, h.Size)
		if _, err := io.ReadFull(files, content); err != nil {
			return nil, err
		}
		switch folder, _, _ := strings.Cut(h.Name, "/"); folder {
		case "python.wasm":
			in.Module = content
		case "lib":
			in.Library[h.Name] = content
		case "typings":
			in.Typings[h.Name] = content
		}
	}
}
