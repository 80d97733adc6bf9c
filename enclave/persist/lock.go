package persist

import (
	"errors"
	"os"

	"github.com/claviger/claviger/internal/durable"
)

// lockFile is durable.Lock with the error of this package.
func lockFile(f *os.File, shared bool) error {
	err := durable.Lock(f, shared)
	if errors.Is(err, durable.ErrLocked) {
		return ErrLocked
	}
	return err
}
