package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/raftstore"
)

// Directory is a Backend that keeps its archives below one directory. A boot may need several attempts, each with its own
// archive. The layout is the same as on a node with its own disk: the first attempt of a server id is in Root/<server id>, and
// later attempts are in Root/attempt-<n>/<server id>. This type is meant for the host, because it lists directories, which a TEE
// may be unable to do. The methods List and Dir need only the field Root.
type Directory struct {
	Root string
	// Make creates an archive in attemptDir/<server id>. If that exists, the error must match fs.ErrExist.
	Make func(attemptDir string, id raftstore.ServerID) (raftstore.Archive, error)
	// Read reads the archive in dir.
	Read func(ctx context.Context, dir string) iter.Seq2[[]byte, error]
}

var _ Backend = Directory{}

const attemptPrefix = "attempt-"

// Dir returns the directory of the named archive, whether or not it exists.
func (d Directory) Dir(name Name) string {
	return filepath.Join(d.attemptDir(name), name.Server.String())
}

func (d Directory) attemptDir(name Name) string {
	if name.Attempt == 1 {
		return d.Root
	}
	return filepath.Join(d.Root, attemptPrefix+strconv.Itoa(int(name.Attempt)))
}

// Split is the inverse of Dir: it returns the Root and the name of the archive in dir. If dir is not the path of an archive, ok
// is false.
func Split(dir string) (root string, name Name, ok bool) {
	id, err := raftstore.ParseServerID(filepath.Base(dir))
	if err != nil {
		return "", Name{}, false
	}
	root = filepath.Dir(dir)
	if n, ok := parseAttemptDir(filepath.Base(root)); ok {
		return filepath.Dir(root), Name{Attempt: n, Server: id}, true
	}
	return root, Name{Attempt: 1, Server: id}, true
}

// parseAttemptDir parses a directory name of the form attempt-<n>. The number must be at least 2, and have no leading zeros.
func parseAttemptDir(base string) (uint16, bool) {
	digits, ok := strings.CutPrefix(base, attemptPrefix)
	n, err := strconv.ParseUint(digits, 10, 16)
	valid := ok && err == nil && n >= 2
	return uint16(n), valid && digits == strconv.Itoa(int(n))
}

// Create implements Backend.
func (d Directory) Create(name Name) (raftstore.Archive, error) {
	return d.Make(d.attemptDir(name), name.Server)
}

// Records implements Backend.
func (d Directory) Records(ctx context.Context, name Name) iter.Seq2[[]byte, error] {
	if _, err := os.Stat(d.Dir(name)); errors.Is(err, fs.ErrNotExist) {
		return func(yield func([]byte, error) bool) { yield(nil, ErrMissing) }
	}
	return d.Read(ctx, d.Dir(name))
}

// List implements Backend. It sorts the names by attempt and server id, and does not follow symbolic links.
func (d Directory) List() ([]Name, error) {
	names, err := listAttempt(d.Root, 1)
	if err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(d.Root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("archive/remote: %w", err)
	}
	for _, e := range entries {
		n, ok := parseAttemptDir(e.Name())
		if !ok || !e.IsDir() {
			continue
		}
		more, err := listAttempt(filepath.Join(d.Root, e.Name()), n)
		if err != nil {
			return nil, err
		}
		names = append(names, more...)
	}
	slices.SortFunc(names, func(a, b Name) int {
		return cmp.Or(cmp.Compare(a.Attempt, b.Attempt), slices.Compare(a.Server[:], b.Server[:]))
	})
	return names, nil
}

// listAttempt returns the names of the archives in dir, which is the directory of the given attempt.
func listAttempt(dir string, attempt uint16) ([]Name, error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("archive/remote: %w", err)
	}
	var names []Name
	for _, e := range entries {
		if id, err := raftstore.ParseServerID(e.Name()); err == nil && e.IsDir() {
			names = append(names, Name{Attempt: attempt, Server: id})
		}
	}
	return names, nil
}
