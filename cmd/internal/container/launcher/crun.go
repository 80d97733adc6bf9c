//go:build linux

package launcher

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/pause"
)

// crunStateDir is crun's default, so 'crun exec' works in the shell of a development image.
const crunStateDir = "/run/crun"

// crunCommand prepares a call of crun. Its output is always a pipe: a program such as nginx opens /dev/stdout, which fails for the
// journal's socket.
func crunCommand(output io.Writer, args ...string) *exec.Cmd {
	cmd := exec.Command("crun", append([]string{"--cgroup-manager=disabled", "--root", crunStateDir}, args...)...)
	cmd.Env = []string{"PATH=" + defaultPath} // crun would pass sockets of systemd into the container
	cmd.Stdout = &struct{ io.Writer }{output} // hides an *os.File from package exec
	cmd.Stderr = cmd.Stdout
	cmd.SysProcAttr = &unix.SysProcAttr{Setpgid: true}
	return cmd
}

// runContainer runs the prepared bundle until the container ends.
func (l *launch) runContainer(ctx context.Context) error {
	if err := os.RemoveAll(filepath.Join(crunStateDir, l.service.Name)); err != nil { // a killed crun leaves its state
		return err
	}
	crun := crunCommand(l.config.Output, "--log", l.inBundle("crun.log"), "--log-format=json",
		"run", "--no-new-keyring", "--bundle", l.inBundle(""), "--pid-file", l.inBundle("pid"), l.service.Name)
	if err := crun.Start(); err != nil {
		return err
	}
	running, markEnded := context.WithCancel(context.Background())
	var exitErr error
	go func() {
		exitErr = crun.Wait()
		markEnded()
	}()

	pid, started := waitForPID(running, l.inBundle("pid"))
	if !started {
		return fmt.Errorf("crun could not start it: %s", l.explainFailedStart(exitErr))
	}
	if err := l.supervise(ctx, running, pid); err != nil {
		return err
	}
	switch {
	case ctx.Err() != nil:
		l.reportf("stopped")
		return nil
	case exitErr != nil:
		return fmt.Errorf("its program %s", describeExit(exitErr))
	}
	l.reportf("completed")
	return l.setCondition(container.Completed, true)
}

// waitForPID reads crun's PID file. It reports false if crun has ended without writing one.
func waitForPID(running context.Context, file string) (int, bool) {
	for {
		stillRunning := pause.For(running, pollInterval) == nil
		pid, found := readPID(file)
		if found || !stillRunning {
			return pid, found
		}
	}
}

func readPID(file string) (int, bool) {
	text, _ := os.ReadFile(file) // a missing file has no number either
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	return pid, err == nil && pid > 1
}

// supervise checks the container's health and renews its certificate. It stops the container when ctx ends or one of these tasks
// fails, and returns only after running has ended.
func (l *launch) supervise(ctx, running context.Context, pid int) error {
	process, _ := os.FindProcess(pid) // always succeeds on Linux
	defer process.Release()
	l.reportf("started")

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(running, cancel)
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error {
		return errors.Join(l.setCondition(container.Started, true), l.setCondition(container.Running, true))
	})
	tasks.Go(func() error {
		l.resetDelayAfterGoodRun(ctx)
		return nil
	})
	if l.app.Development {
		tasks.Go(func() error {
			l.adviseOnFiles(running)
			return nil
		})
	}
	if l.service.HealthCheck != nil {
		tasks.Go(func() error { return l.watchHealth(ctx) })
	}
	if l.service.TLS != nil {
		tasks.Go(func() error { return l.followCertificate(ctx, process) })
	}
	<-ctx.Done()
	l.stop(running, process)
	return errors.Join(tasks.Wait(), l.markNotRunning())
}

// stop ends the container if it still runs. Sending a signal can only fail if the process has just ended.
func (l *launch) stop(running context.Context, process *os.Process) {
	if running.Err() != nil {
		return
	}
	signal, _ := l.service.StopSignalNumber() // checked by the build
	_ = process.Signal(unix.Signal(signal))
	select {
	case <-running.Done():
	case <-time.After(l.service.GracePeriod()):
		l.reportf("did not stop within %s, and is killed: check its stop_signal and stop_grace_period", l.service.GracePeriod())
		_ = process.Kill()
		<-running.Done()
	}
}

// explainFailedStart returns crun's last message. No code of the container has run, but crun may quote the name of the program.
func (l *launch) explainFailedStart(exitErr error) string {
	if l.service.Args[0].HasVariables() {
		return "the reason is not shown, because the name of the program contains a secret variable"
	}
	log, _ := os.ReadFile(l.inBundle("crun.log"))
	reason := fmt.Sprint(exitErr)
	for line := range strings.Lines(string(log)) {
		var entry struct{ Msg string }
		if json.Unmarshal([]byte(line), &entry) == nil {
			reason = entry.Msg
		}
	}
	return reason
}

// describeExit completes a sentence about a program that crun has run. Like a shell, crun adds 128 to the number of a fatal signal.
func describeExit(err error) string {
	exit, ok := errors.AsType[*exec.ExitError](err)
	if !ok || !exit.Exited() {
		return fmt.Sprintf("was lost with crun (%v)", err)
	}
	description := fmt.Sprint("exited with code ", exit.ExitCode())
	signal := unix.Signal(exit.ExitCode() - 128)
	switch {
	case exit.ExitCode() == 126:
		return description + " (a command is not executable; programs on a volume need x-claviger.exec)"
	case exit.ExitCode() == 127:
		return description + " (a command was not found)"
	case signal == unix.SIGKILL:
		return description + " (SIGKILL, often for lack of memory)"
	case unix.SignalName(signal) != "":
		return description + " (" + unix.SignalName(signal) + ")"
	}
	return description
}
