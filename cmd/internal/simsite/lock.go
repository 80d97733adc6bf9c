package simsite

import (
	"errors"
	"os"

	"github.com/claviger/claviger/internal/durable"
)

// lockFile takes an exclusive lock on a file, to keep a second process out of its directory. The operating system releases
// the lock when the process exits, even after a crash.
func lockFile(name string) (unlock func() error, err error) {
	f, err := os.OpenFile(name, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	const shared = false
	if err := durable.Lock(f, shared); err != nil {
		if errors.Is(err, durable.ErrLocked) {
			err = errors.New("another 'claviger dev' runs in this directory; stop it, or use another --dir")
		}
		return nil, errors.Join(err, f.Close())
	}
	return func() error { return durable.UnlockAndClose(f) }, nil
}
