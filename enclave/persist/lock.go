package persist

import (
	"errors"
	"os"

	"github.com/claviger/claviger/internal/durable"
)

// lockFile locks f, and returns the function that unlocks and closes it. If it fails, it closes f.
func lockFile(f *os.File, shared bool) (unlock func() error, err error) {
	err = durable.Lock(f, shared)
	if errors.Is(err, durable.ErrLocked) {
		err = ErrLocked
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return func() error { return durable.UnlockAndClose(f) }, nil
}
