package operate

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
)

// hookGrace is the time that an interrupted hook gets to clean up, for example to release a lock on OpenTofu's state.
const hookGrace = 20 * time.Second

// runHook restarts a machine by running the hook. Without a hook, it asks the operator to do so. The hook is run directly
// and not through a shell, so names and addresses are never interpreted.
func (a *applier) runHook(ctx context.Context, hook string, m *machine) error {
	if hook == "" {
		a.Streams.Notice(fmt.Sprintf("restart %s at %s now, as the plan says, and keep its data disk. This command waits up to %s", m, m.Host, a.Timeout))
		return nil
	}
	program, err := filepath.Abs(cli.Below(a.Dir, hook))
	if err != nil {
		return err
	}
	kind := manageapi.KindNode
	if m.Functions {
		kind = manageapi.KindFunctions
	}
	ctx, cancel := context.WithTimeout(ctx, a.hookTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, m.Name, m.Host, kind)
	cmd.Dir = a.Dir
	cmd.Env = slices.Clone(a.Streams.Env)
	cmd.Stdout = a.Streams.Err
	cmd.Stderr = a.Streams.Err
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = min(hookGrace, a.hookTimeout)
	err = cmd.Run()
	switch {
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return fmt.Errorf("the hook did not finish within %s, and was interrupted. Check with your provider whether the machine is still restarting",
			a.hookTimeout)
	case err != nil && !errors.Is(err, exec.ErrWaitDelay): // a hook may leave a VM running that holds its output open
		return fmt.Errorf("the hook failed: %w", err)
	}
	return nil
}
