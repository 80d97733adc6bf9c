//go:build linux

package launcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/pause"
)

// Docker's defaults.
const (
	defaultInterval      = 30 * time.Second
	defaultStartInterval = 5 * time.Second
	defaultTimeout       = 30 * time.Second
	defaultRetries       = 3
	maxCheckOutput       = 4096
)

// writeHealthCheck describes the check to crun. It has the user, environment and limits of the main process.
func (l *launch) writeHealthCheck(process ociProcess) (err error) {
	if l.service.HealthCheck == nil {
		return nil
	}
	process.Args, err = l.expandAll(l.service.HealthCheck.Args)
	if err != nil {
		return err
	}
	return writeJSON(l.inBundle("check.json"), process)
}

// watchHealth reports each change of the service's health until ctx ends. As with Docker, an unhealthy service keeps running.
func (l *launch) watchHealth(ctx context.Context) error {
	return trackHealth(ctx, l.service.HealthCheck, l.runHealthCheck, func(failure error) error {
		if err := l.setCondition(container.Healthy, failure == nil); err != nil {
			return err
		}
		if failure == nil {
			l.reportf("is healthy")
		} else {
			l.reportf("is unhealthy: %v%s", failure, l.describeFullStorage())
		}
		return nil
	})
}

// trackHealth calls probe on the check's schedule. It calls changed with nil when the service becomes healthy, and with the last
// failure when it becomes unhealthy.
func trackHealth(ctx context.Context, check *container.HealthCheck, probe func(context.Context) error, changed func(error) error) error {
	startPeriodEnd := time.Now().Add(check.StartPeriod)
	healthy := false
	failures := 0
	for {
		interval := cmp.Or(check.Interval, defaultInterval)
		if time.Now().Before(startPeriodEnd) {
			interval = min(interval, cmp.Or(check.StartInterval, defaultStartInterval))
		}
		if pause.For(ctx, interval) != nil {
			return nil
		}
		failureCounts := !time.Now().Before(startPeriodEnd)
		failure := probe(ctx)
		isChange := false
		switch {
		case ctx.Err() != nil:
			return nil
		case failure == nil:
			startPeriodEnd = time.Time{}
			failures = 0
			isChange = !healthy
		case failureCounts:
			failures++
			isChange = failures == cmp.Or(check.Retries, defaultRetries)
		}
		if !isChange {
			continue
		}
		healthy = failure == nil
		if err := changed(failure); err != nil {
			return err
		}
	}
}

// runHealthCheck runs the check once. The output of a failed check goes to the container's log, and never into the error.
func (l *launch) runHealthCheck(ctx context.Context) error {
	pidFile := l.inBundle("check.pid")
	defer os.Remove(pidFile)
	var output truncatedOutput
	crun := crunCommand(&output, "exec", "--process", l.inBundle("check.json"), "--pid-file", pidFile, l.service.Name)
	crun.WaitDelay = time.Second // a child of the check may keep the pipe open
	if err := crun.Start(); err != nil {
		return err
	}
	timeout := cmp.Or(l.service.HealthCheck.Timeout, defaultTimeout)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	disarm := context.AfterFunc(ctx, func() { killCheck(crun.Process, pidFile) })
	err := crun.Wait()
	inTime := disarm()
	if err == nil || errors.Is(err, exec.ErrWaitDelay) {
		return nil
	}
	if len(output) > 0 {
		fmt.Fprintf(l.config.Output, "health check: %q\n", output)
	}
	if !inTime {
		return fmt.Errorf("its health check took longer than the timeout of %s", timeout)
	}
	if _, started := readPID(pidFile); !started {
		return errors.New("its health check could not start: make sure that the image has its program")
	}
	return fmt.Errorf("its health check %s", describeExit(err))
}

// killCheck ends a check and its children. Killing only crun would leave them in the container.
func killCheck(crun *os.Process, pidFile string) {
	if pid, found := readPID(pidFile); found {
		group, err := unix.Getpgid(pid)
		if err == nil && group > 1 && unix.Kill(-group, unix.SIGKILL) == nil {
			return
		}
	}
	_ = crun.Kill() // fails only if it has just ended
}

// truncatedOutput keeps the first maxCheckOutput bytes that are written to it.
type truncatedOutput []byte

func (o *truncatedOutput) Write(data []byte) (int, error) {
	kept := min(len(data), maxCheckOutput-len(*o))
	*o = append(*o, data[:kept]...)
	return len(data), nil
}
