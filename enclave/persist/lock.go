package persist

import (
	"errors"
	"os"

	"github.com/claviger/claviger/internal/durable"
)

// lockFile calls durable.Lock, and translates its ErrLocked into that of this package.
func lockFile(f *os.File, shared bool) error {
	err := durable.Lock(f, shared)
	if errors.Is(err, durable.ErrLocked) {
		return ErrLocked
	}
	return err
}
