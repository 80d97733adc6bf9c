package persist

import (
	"errors"
	"os"

	"github.com/claviger/claviger/internal/durable"
)

// flock is durable.Lock with the error of this package.
func flock(f *os.File, shared bool) error {
	err := durable.Lock(f, shared)
	if errors.Is(err, durable.ErrLocked) {
		return ErrLocked
	}
	return err
}
