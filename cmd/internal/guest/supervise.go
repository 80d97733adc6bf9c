//go:build linux

package guest

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/interrupt"
)

// This file runs a program as a child, which should behave as if it had been started directly. Like tini, it gives the program its
// own process group and the terminal, and forwards signals. TestChildBehavesAsIfStartedDirectly compares the two.

// ignoredAtStart has the signals that the program inherits as ignored, as under nohup. Go does not reveal that of other signals.
var ignoredAtStart = slices.DeleteFunc([]os.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGTSTP},
	func(sig os.Signal) bool { return !signal.Ignored(sig) })

// terminalSignals are those that a terminal sends to its whole foreground process group.
var terminalSignals = []os.Signal{syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTSTP, syscall.SIGWINCH}

// listenerArgument, as the name of this executable, makes it set LISTEN_PID and become the program. Go cannot run code between fork and
// exec, and only the child knows its process id in time.
const listenerArgument = "claviger: set LISTEN_PID"

func init() {
	if len(os.Args) < 3 || os.Args[0] != listenerArgument {
		return
	}
	env := append(withoutVariable(os.Environ(), "LISTEN_PID"), "LISTEN_PID="+strconv.Itoa(os.Getpid()))
	err := syscall.Exec(os.Args[1], os.Args[2:], env)
	fmt.Fprintf(os.Stderr, "claviger: %s: %v\n", os.Args[1], err)
	os.Exit(cli.ExitFailed)
}

// child is a running program.
type child struct {
	pid      int
	terminal *os.File // the controlling one, or nil

	// sharesGroup is set if the program stays in this process's group, because that has a terminal and other members, such as the
	// rest of a pipeline or a script. They would lose the terminal and its Ctrl+C.
	sharesGroup bool
}

// superviseChild starts a program, forwards signals to it, and returns its exit code as waitForProgram does. The function afterStart
// gets the id by which kill(2) reaches the program and its process group.
func superviseChild(cmd *exec.Cmd, afterStart func(target int)) error {
	releaseInterrupts := interrupt.Hold()
	defer releaseInterrupts()
	signals := make(chan os.Signal, 16)
	signal.Notify(signals)
	defer signal.Stop(signals)

	c := &child{}
	if terminal, err := os.OpenFile("/dev/tty", os.O_RDWR, 0); err == nil {
		defer terminal.Close()
		c.terminal = terminal
	}
	if err := c.start(cmd, signals); err != nil {
		return err
	}
	defer cmd.Process.Release()
	afterStart(c.target())

	ended := make(chan error, 1)
	go func() { ended <- waitForProgram(c.pid, os.Getpid() == 1, c.stopToo) }()
	for {
		select {
		case sig := <-signals:
			c.forward(sig.(syscall.Signal))
		case err := <-ended:
			return err
		}
	}
}

func (c *child) start(cmd *exec.Cmd, signals chan<- os.Signal) error {
	isAlone := unix.Getpgrp() == os.Getpid() && !isPipe(os.Stdout) && !isPipe(os.Stderr)
	c.sharesGroup = c.terminal != nil && !isAlone
	cmd.SysProcAttr.Setpgid = !c.sharesGroup
	if c.hasTerminal() && isAlone {
		cmd.SysProcAttr.Foreground = true
		cmd.SysProcAttr.Ctty = int(c.terminal.Fd())
	}
	if slices.Contains(cmd.Env, "LISTEN_PID="+strconv.Itoa(os.Getpid())) {
		cmd.Args = slices.Concat([]string{listenerArgument, cmd.Path}, cmd.Args)
		cmd.Path = "/proc/self/exe"
	}

	for _, sig := range ignoredAtStart {
		signal.Ignore(sig)
		defer signal.Notify(signals, sig) // the program may install a handler
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	c.pid = cmd.Process.Pid
	signal.Ignore(syscall.SIGTTIN, syscall.SIGTTOU) // this process goes on logging from the background
	return nil
}

func isPipe(f *os.File) bool {
	info, err := f.Stat()
	return err == nil && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0
}

// hasTerminal reports whether this process is in the foreground of a terminal.
func (c *child) hasTerminal() bool {
	if c.terminal == nil {
		return false
	}
	group, err := unix.IoctlGetUint32(int(c.terminal.Fd()), unix.TIOCGPGRP)
	return err == nil && int(group) == unix.Getpgrp()
}

func (c *child) target() int {
	if c.sharesGroup {
		return c.pid
	}
	return -c.pid
}

// forward ignores errors, which mean that the program has exited.
func (c *child) forward(sig syscall.Signal) {
	switch {
	case sig == syscall.SIGCHLD || sig == syscall.SIGURG || sig == syscall.SIGPIPE: // these concern only this process
	case sig == syscall.SIGCONT:
		if !c.sharesGroup && c.hasTerminal() { // after the shell's fg
			_ = unix.IoctlSetPointerInt(int(c.terminal.Fd()), unix.TIOCSPGRP, c.pid)
		}
		_ = syscall.Kill(c.target(), sig)
	case c.sharesGroup && c.hasTerminal() && slices.Contains(terminalSignals, os.Signal(sig)): // the program has it already
	default:
		_ = syscall.Kill(c.pid, sig)
	}
}

// stopToo lets the shell see that its job has stopped. It leaves SIGSTOP alone, whose sender will continue only the program.
func (c *child) stopToo(sig syscall.Signal) {
	if c.terminal == nil || sig == syscall.SIGSTOP {
		return
	}
	session, _ := unix.Getsid(0) // cannot fail for this process
	hasNoShell := session == unix.Getpgrp()
	if hasNoShell || (sig != syscall.SIGTSTP && c.hasTerminal()) { // or fg has come before the program's first read
		c.forward(syscall.SIGCONT)
		return
	}
	_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP) // cannot fail either
}

// waitForProgram waits for the process with the ID program, and returns a non-zero exit code as an error. With
// reapOrphans it also reaps all other children. The first process of a container must do so, because it inherits all orphans.
func waitForProgram(program int, reapOrphans bool, onStop func(syscall.Signal)) error {
	waitTarget := program
	if reapOrphans {
		waitTarget = -1 // any child
	}
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(waitTarget, &status, syscall.WUNTRACED, nil)
		switch {
		case err != nil && err != syscall.EINTR:
			return err
		case pid != program:
			// An orphan has exited, or the call was interrupted. Keep waiting.
		case status.Stopped():
			onStop(status.StopSignal())
		case status.Signaled():
			return cli.Ended(128 + int(status.Signal())) // as shells report a signal
		case status.ExitStatus() != 0:
			return cli.Ended(status.ExitStatus())
		default:
			return nil
		}
	}
}
