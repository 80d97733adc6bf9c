package compose

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"unicode/utf8"
)

// binaryProbeSize is how much of a file is read to tell text from binary data.
const binaryProbeSize = 8000

// findLiveData returns a reason to believe that a service has written to the source of a copy, or "" if it finds none. In a Git
// checkout, every file that Git does not know counts as data. Elsewhere, only the content can tell.
func (c *copies) findLiveData(t *tree) (string, error) {
	if isInGitCheckout(c.dir) {
		return c.findFileUnknownToGit(t)
	}
	for _, file := range t.regularFiles() {
		binary, err := isBinaryFile(filepath.Join(c.dir, file))
		if err != nil {
			return "", err
		}
		if binary {
			return file + " is a binary file", nil
		}
	}
	return "", nil
}

// regularFiles returns paths with slashes, relative to the Compose file's folder.
func (t *tree) regularFiles() []string {
	var files []string
	for _, e := range t.entries {
		if e.mode.IsRegular() {
			files = append(files, filepath.ToSlash(filepath.Join(t.source, e.name)))
		}
	}
	return files
}

// findFileUnknownToGit asks the project's repository, and not one within the source, because some services keep their data in Git.
func (c *copies) findFileUnknownToGit(t *tree) (string, error) {
	tracked, err := listGitFiles(c.dir, t.source, "--cached")
	if err != nil {
		return "", err
	}
	modified, err := listGitFiles(c.dir, t.source, "--modified") // a project may track an empty database, which the service then fills
	if err != nil {
		return "", err
	}
	for _, file := range t.regularFiles() {
		if !tracked[file] {
			return "Git does not track " + file, nil
		}
		if modified[file] {
			return file + " differs from its version in Git", nil
		}
	}
	return "", nil
}

// isBinaryFile reports whether the start of a file has a zero byte, or is not UTF-8.
func isBinaryFile(name string) (bool, error) {
	file, err := os.Open(name)
	if err != nil {
		return false, err
	}
	defer file.Close()
	start, err := io.ReadAll(io.LimitReader(file, binaryProbeSize))
	if err != nil {
		return false, err
	}
	if len(start) == binaryProbeSize { // the last character may be incomplete
		start = bytes.TrimRight(start, string(utf8.RuneError))
	}
	return bytes.IndexByte(start, 0) >= 0 || !utf8.Valid(start), nil
}
