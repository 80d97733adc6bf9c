package persist

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/claviger/claviger/internal/threads"
)

// readOnlyDir is a directory that is never written to, so it may be on a read-only medium.
type readOnlyDir struct{ dirFiles }

func (d readOnlyDir) Open(name string) (File, error) { return d.openWithFlags(name, os.O_RDONLY) }

func (d readOnlyDir) Create(name string) (File, error) {
	return nil, fmt.Errorf("%w: creating %s", ErrReadOnly, name)
}

// Lock takes a shared lock, which excludes only writers. If there is no lock file, the store has never been opened.
func (d readOnlyDir) Lock(name string) (func() error, error) {
	return threads.Hold(func() (func() error, error) {
		f, err := os.Open(d.path(name))
		if errors.Is(err, fs.ErrNotExist) {
			return func() error { return nil }, nil
		}
		if err != nil {
			return nil, err
		}
		const shared = true
		return lockFile(f, shared)
	})
}
