//go:build linux

package guest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/agent/agentenv"
)

// serveProgram runs an agent for as long as its program runs, and returns the program's exit code as superviseChild does.
// The function serve runs the agent until its context ends. It calls start once the agent is ready.
//
// Until then, the end of ctx stops the agent. Later the signals go to the program instead, which may still want to seal its data.
func serveProgram(ctx context.Context, d *delivery, serve func(ctx context.Context, start func(address, token string)) error) error {
	if err := bringUpLoopback(); err != nil {
		return fmt.Errorf("bringing up the loopback interface: %w", err)
	}
	serving, stopServing := context.WithCancel(context.WithoutCancel(ctx))
	defer stopServing()
	ignoreSignals := context.AfterFunc(ctx, stopServing)

	exited := make(chan error, 1)
	err := serve(serving, func(address, token string) {
		if !ignoreSignals() {
			return
		}
		for name, value := range agentenv.Variables(address, token, d.getVariable) {
			d.setVariable(name, value)
		}
		go func() {
			exited <- d.runUntilParentEnds()
			stopServing()
		}()
	})
	select {
	case programErr := <-exited:
		return programErr
	default:
	}
	if err != nil {
		return err
	}
	return fmt.Errorf("%s was not started: %w", d.args[0], context.Cause(ctx))
}

// runUntilParentEnds makes the kernel kill the program if this process dies. Otherwise a supervisor could not kill it, and another user
// could take over an agent's port, and receive the program's plaintext.
func (d *delivery) runUntilParentEnds() error {
	runtime.LockOSThread() // the kernel sends the signal when the thread that has started the program ends
	cmd := d.command()
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	// That setting ends when the program changes its user, and does not cover its children.
	line, err := newLifeline()
	if err != nil {
		return fmt.Errorf("tying the program to this process: %w", err)
	}
	defer line.close()
	return superviseChild(cmd, line.killAtBreak)
}

// lifeline is a pipe whose reading end the program inherits. The kernel signals the owner of that end when the last writer is gone,
// with the privileges of the process that has chosen the owner.
type lifeline struct{ reader, writer int }

func newLifeline() (*lifeline, error) {
	const lowestNumber = 100 // above the sockets that systemd passes
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		return nil, err
	}
	defer unix.Close(ends[0])
	inherited, err := unix.FcntlInt(uintptr(ends[0]), unix.F_DUPFD, lowestNumber)
	if err != nil {
		return nil, errors.Join(err, unix.Close(ends[1]))
	}
	return &lifeline{reader: inherited, writer: ends[1]}, nil
}

// killAtBreak leaves the program to Pdeathsig alone if a sandbox lacks these calls.
func (l *lifeline) killAtBreak(target int) {
	for _, call := range [][2]int{{unix.F_SETSIG, int(syscall.SIGKILL)}, {unix.F_SETOWN, target}, {unix.F_SETFL, unix.O_ASYNC}} {
		if _, err := unix.FcntlInt(uintptr(l.reader), call[0], call[1]); err != nil {
			return
		}
	}
}

// close spares the processes that the program has left behind, as its own exit would.
func (l *lifeline) close() {
	_, _ = unix.FcntlInt(uintptr(l.reader), unix.F_SETFL, 0) // these fail only for a closed descriptor
	_ = unix.Close(l.reader)
	_ = unix.Close(l.writer)
}

// bringUpLoopback is for a Nitro Enclave, whose init process configures no network interface.
func bringUpLoopback() error {
	lo, err := net.InterfaceByName("lo")
	if err != nil || lo.Flags&net.FlagUp != 0 {
		return nil // a sandbox may hide the interfaces; if loopback is really missing, the listener reports that
	}
	return netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: lo.Index}})
}
