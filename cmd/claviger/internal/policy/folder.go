package policy

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
)

// policyFolder holds the policy files below a folder, in the order of their paths.
type policyFolder struct {
	paths     []string
	documents []*govern.Document // by the same index
}

// readFolder reads the policy files below dir, or that one file. It reports the faults of all files in one usage error.
func readFolder(s *cli.Streams, dir string) (*policyFolder, error) {
	paths, err := findPolicyFiles(s, dir)
	if err != nil {
		return nil, usageError(admin.CodeInvalid, err)
	}
	if len(paths) == 0 {
		return nil, usageError(admin.CodeNoFiles, fmt.Errorf("%s has no policy files: their names must end in .yaml or .yml", dir))
	}

	folder := &policyFolder{paths: paths}
	var faults, duplicates []error
	pathOf := map[string]string{}
	for _, path := range paths {
		d, err := readRegularDocument(s, path)
		if err != nil {
			faults = append(faults, err)
			continue
		}
		if first, found := pathOf[d.Policy]; found {
			duplicates = append(duplicates, fmt.Errorf("%s and %s both define %s: keep one of them", first, path, d.Policy))
		}
		pathOf[d.Policy] = path
		folder.documents = append(folder.documents, d)
	}
	if len(faults) > 0 {
		return nil, usageError(admin.CodeInvalid, errors.Join(append(faults, duplicates...)...))
	}
	if len(duplicates) > 0 {
		return nil, usageError(admin.CodeDuplicatePolicy, errors.Join(duplicates...))
	}
	return folder, nil
}

func readRegularDocument(s *cli.Streams, path string) (*govern.Document, error) {
	if err := checkRegular(path); err != nil {
		return nil, err
	}
	return readDocument(s, path)
}

func checkRegular(path string) error {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s does not exist", path)
	}
	if err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", path)
	}
	return err
}

func isFolder(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// findPolicyFiles skips hidden names, such as .github and the lock files of editors. Anything else that may hold a policy
// is either returned or an error, because success means that every file is in force.
func findPolicyFiles(s *cli.Streams, dir string) (paths []string, err error) {
	if !isFolder(dir) {
		return []string{dir}, nil
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		name := strings.ToLower(entry.Name())
		switch {
		case strings.HasPrefix(name, "."):
		case entry.IsDir():
			below, err := findPolicyFiles(s, path)
			if err != nil {
				return nil, err
			}
			paths = append(paths, below...)
		case isYAMLName(name):
			paths = append(paths, path)
		case isYAMLName(strings.TrimSuffix(name, ".txt")), strings.HasSuffix(name, ".json") && resemblesPolicy(s, path):
			return nil, fmt.Errorf("%s may be a policy, but its name does not end in .yaml or .yml: rename or move it", path)
		case entry.Type()&(fs.ModeSymlink|fs.ModeIrregular) != 0 && checkRegular(path) != nil:
			return nil, fmt.Errorf("%s is a link to a folder, or a broken link, so policies could be missed: "+
				"link each file instead, or remove it", path)
		}
	}
	return paths, nil
}

// resemblesPolicy tells a policy in JSON, even a malformed one, from files such as cluster.json or a statement.
func resemblesPolicy(s *cli.Streams, path string) bool {
	if checkRegular(path) != nil {
		return false
	}
	text, err := s.ReadText(path, maxDocument)
	if err != nil {
		return !errors.Is(err, cli.ErrTooLarge)
	}
	var fields map[string]json.RawMessage
	if json.Unmarshal(text, &fields) != nil {
		return bytes.Contains(text, []byte("approvers"))
	}
	return fields["approvers"] != nil || fields["allow"] != nil
}

func isYAMLName(name string) bool {
	return strings.HasSuffix(name, ".yaml") || strings.HasSuffix(name, ".yml")
}

func usageError(code string, err error) error { return admin.Coded(code, &cli.UsageError{Err: err}) }
