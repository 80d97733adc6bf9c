package postgrestest

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// A checkpoint must succeed while the small disk is full. A server that cannot write its dirty buffers would fail queries in all its
// databases.
func TestServerWritesItsBuffersWhenTheSmallDiskIsFull(t *testing.T) {
	testtier.Long(t)
	const megabytes = 32
	s := Start(t, "bgwriter_lru_maxpages=0") // no buffer is written in the background
	s.Small(t, megabytes)

	ballast := filepath.Join(s.Dir, "small", "ballast")
	defer os.Remove(ballast)
	if err := os.WriteFile(ballast, make([]byte, megabytes<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("filling the disk: %v, want ENOSPC", err)
	}
	s.Exec(t, "checkpoint")
}
