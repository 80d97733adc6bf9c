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
	// File is the name of the interpreter's archive in a software release. Archives of other releases may be in the same folder, with a
	// suffix before the extension.
	File = "claviger-python" + extension
	// Variable names the environment variable that overrides the folders in which archives are searched.
	Variable = "CLAVIGER_PYTHON"
	// MaxArchive is the maximum size of an archive, in bytes. It leaves enough space for the largest bundle in the transaction that deploys
	// both.
	MaxArchive = 10 << 20

	extension   = ".tar.gz"
	maxUnpacked = 48 << 20
)

// ErrMissing means that none of the folders contains the archive.
var ErrMissing = errors.New("the Python interpreter is not installed")

// Folders returns the folders in which a program searches for archives. If $CLAVIGER_PYTHON is set, that is the only one. Otherwise they
// are the program's own folder and the user's cache.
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

// Current returns the archive to use for new projects, which is the first one named File.
func Current(folders []string) ([]byte, error) {
	for _, dir := range folders {
		if archive, err := readArchive(filepath.Join(dir, File)); !errors.Is(err, os.ErrNotExist) {
			return archive, err
		}
	}
	return nil, ErrMissing
}

// Find returns the archive with the given hash. The hash is checked, so the folders need not be trusted.
func Find(folders []string, hash Hash) ([]byte, error) {
	for _, dir := range folders {
		entries, _ := os.ReadDir(dir) // most folders have no archive
		for _, e := range entries {
			isArchive := strings.HasPrefix(e.Name(), strings.TrimSuffix(File, extension)) && strings.HasSuffix(e.Name(), extension)
			if !isArchive {
				continue
			}
			if archive, err := readArchive(filepath.Join(dir, e.Name())); err == nil && HashOf(archive) == hash {
				return archive, nil
			}
		}
	}
	return nil, ErrMissing
}

func readArchive(name string) ([]byte, error) {
	if info, err := os.Stat(name); err == nil && !info.Mode().IsRegular() { // opening a pipe would block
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

// Unpack checks that an archive has the given hash, and extracts it.
func Unpack(archive []byte, hash Hash) (*Interpreter, error) {
	if HashOf(archive) != hash {
		return nil, fmt.Errorf("%w: the archive's hash is not %s", ErrMissing, hash)
	}
	interpreter, err := extractArchive(archive)
	if err != nil {
		return nil, fmt.Errorf("the archive %s is not a Python interpreter: %w", hash, err)
	}
	return interpreter, nil
}

func extractArchive(archive []byte) (*Interpreter, error) {
	z, err := gzip.NewReader(bytes.NewReader(archive))
	if err != nil {
		return nil, err
	}
	interpreter := &Interpreter{Library: map[string][]byte{}, Typings: map[string][]byte{}}
	files := tar.NewReader(io.LimitReader(z, maxUnpacked))
	remaining := int64(maxUnpacked)
	for {
		h, err := files.Next()
		if err == io.EOF && interpreter.Module != nil { // without a module, the end of the archive is an error
			return interpreter, nil
		}
		if err != nil {
			return nil, err
		}
		remaining -= h.Size
		if h.Size < 0 || remaining < 0 || !filepath.IsLocal(h.Name) {
			return nil, fmt.Errorf("%.80q is too large, or is not a valid path", h.Name)
		}
		content := make([]byte, h.Size)
		if _, err := io.ReadFull(files, content); err != nil {
			return nil, err
		}
		switch folder, _, _ := strings.Cut(h.Name, "/"); folder {
		case "python.wasm":
			interpreter.Module = content
		case "lib":
			interpreter.Library[h.Name] = content
		case "typings":
			interpreter.Typings[h.Name] = content
		}
	}
}
