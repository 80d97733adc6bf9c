//go:build unix

package processtest

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// Process is a program that a test starts and ends. Set the fields before Start.
type Process struct {
	Cmd    *exec.Cmd
	OnLine func(line string) // gets each line of the output; may be nil
	OnExit func(error)       // gets the result of Cmd.Wait, after the last line; may be nil

	output Log
	done   chan struct{}
	err    error
}

// Start starts Cmd. The output is its Stdout and its Stderr, except for a stream that the caller has set.
func (p *Process) Start() error { return p.StartWith(p.Cmd.Start) }

// StartWith is Start for a caller that calls Cmd.Start itself, for example in a network namespace.
func (p *Process) StartWith(start func() error) error {
	p.output.onLine = p.OnLine
	if p.Cmd.Stdout == nil {
		p.Cmd.Stdout = &p.output
	}
	if p.Cmd.Stderr == nil {
		p.Cmd.Stderr = &p.output
	}
	if err := start(); err != nil {
		return err
	}
	p.done = make(chan struct{})
	go func() {
		defer close(p.done)
		p.err = p.Cmd.Wait()
		if last := p.output.unfinishedLine; len(last) > 0 {
			p.OnLine(string(last))
		}
		if p.OnExit != nil {
			p.OnExit(p.err)
		}
	}()
	return nil
}

// Done is closed when the process has ended, its output is complete, and OnExit has returned.
func (p *Process) Done() <-chan struct{} { return p.done }

// Wait waits for Done, and returns the result of Cmd.Wait.
func (p *Process) Wait() error {
	<-p.done
	return p.err
}

// Lives reports whether the process has not ended. A process lives after SIGSTOP.
func (p *Process) Lives() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// End sends a signal, unless the process has ended, and waits for Done. With Setpgid the whole process group gets the signal.
func (p *Process) End(signal syscall.Signal) {
	if attr := p.Cmd.SysProcAttr; attr == nil || !attr.Setpgid {
		_ = p.Cmd.Process.Signal(signal)
	} else if p.Lives() {
		_ = syscall.Kill(-p.Cmd.Process.Pid, signal)
	}
	<-p.done
}

// Kill is kill -9.
func (p *Process) Kill() { p.End(syscall.SIGKILL) }

// Stop sends SIGTERM and returns the exit code. The test fails if the process had ended before.
func (p *Process) Stop(t testing.TB) int {
	t.Helper()
	if err := p.Cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	<-p.done
	return p.Cmd.ProcessState.ExitCode()
}

// Output returns the whole output so far.
func (p *Process) Output() string { return p.output.String() }

// Tail returns the end of the output.
func (p *Process) Tail() string { return p.output.Tail() }

// Says reports whether the whole output contains a text.
func (p *Process) Says(text string) bool { return strings.Contains(p.Output(), text) }

// Await waits until the output contains one of the texts. It fails if the process ends without that, or after the timeout.
func (p *Process) Await(timeout time.Duration, anyOf ...string) error {
	if p.output.Await(p.done, timeout, anyOf...) {
		return nil
	}
	name := filepath.Base(p.Cmd.Path)
	if !p.Lives() {
		return fmt.Errorf("%s has ended with %v, and has not said %q:\n%s", name, p.Cmd.ProcessState, anyOf, p.Tail())
	}
	return fmt.Errorf("%s has not said %q in %v:\n%s", name, anyOf, timeout, p.Tail())
}
