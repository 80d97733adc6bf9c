//go:build linux

package launcher

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/pause"
)

// goodRun is the time after which Docker no longer delays a restart for earlier failures.
const goodRun = 10 * time.Second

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
	earlier := readCount(file)
	if earlier >= l.service.MaxRestarts {
		return fmt.Errorf("%w; %w", failure, errNoRestartsLeft)
	}
	return errors.Join(failure, os.WriteFile(file, []byte(strconv.Itoa(earlier+1)), 0o600))
}

// readCount returns zero for a file that does not exist yet.
func readCount(file string) int {
	text, _ := os.ReadFile(file)
	count, _ := strconv.Atoi(string(text))
	return count
}

// resetDelayAfterGoodRun does nothing if ctx ends first. A failure is no reason to stop the service.
func (l *launch) resetDelayAfterGoodRun(ctx context.Context) {
	if pause.For(ctx, goodRun) != nil {
		return
	}
	if err := l.resetRestartCount(); err != nil {
		l.reportf("may wait up to a minute at its next restart: %v", err)
	}
}

// resetRestartCount clears the count from which systemd derives the delay, and keeps it for 'claviger guest ps'. The launcher cannot
// impose the delay itself, because it does not run if the cluster refuses a secret.
func (l *launch) resetRestartCount() error {
	output, err := exec.Command("systemctl", "show", "--property=NRestarts", "--value", l.service.Unit()).Output()
	if err != nil {
		return fmt.Errorf("systemctl show: %w", err)
	}
	restarts, err := strconv.Atoi(strings.TrimSpace(string(output)))
	if err != nil || restarts == 0 {
		return err
	}
	if err := exec.Command("systemctl", "reset-failed", l.service.Unit()).Run(); err != nil {
		return fmt.Errorf("systemctl reset-failed: %w", err)
	}
	file := filepath.Join(runDir, l.service.Name, container.EarlierRestartsFile)
	return os.WriteFile(file, []byte(strconv.Itoa(readCount(file)+restarts)), 0o600)
}
