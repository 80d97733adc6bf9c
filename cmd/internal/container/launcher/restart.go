//go:build linux

package launcher

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"github.com/claviger/claviger/cmd/internal/container"
)

var errNoRestartsLeft = errors.New("it has used up its restarts, and runs again after a reboot")

// setupError is a failure of the launcher before it has tried to run the service's program.
type setupError struct{ error }

func (e setupError) Unwrap() error { return e.error }

// ExitCode returns the exit code for an error of Run. It tells the unit whether to start the service again.
func ExitCode(err error) int {
	if _, isSetup := errors.AsType[setupError](err); isSetup {
		return container.ExitTryAgain
	}
	if errors.Is(err, errNoRestartsLeft) {
		return container.ExitGiveUp
	}
	return 1
}

// countFailure records that the service's program has failed, and returns the failure with its consequence. systemd's own limit
// would also count the starts at which a secret was missing.
func (l *launch) countFailure(failure error) error {
	if l.service.MaxRestarts == 0 {
		return failure
	}
	file := filepath.Join(runDir, l.service.Name, "failures")
	text, _ := os.ReadFile(file) // missing at the first failure
	earlier, _ := strconv.Atoi(string(text))
	if earlier >= l.service.MaxRestarts {
		return fmt.Errorf("%w; %w", failure, errNoRestartsLeft)
	}
	return errors.Join(failure, os.WriteFile(file, []byte(strconv.Itoa(earlier+1)), 0o600))
}
