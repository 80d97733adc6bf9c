//go:build linux

package guest

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"syscall"

	"github.com/vishvananda/netlink"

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
			exited <- d.runUntilAgentEnds()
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

// runUntilAgentEnds makes the kernel kill the program if the agent dies. Otherwise another user could take over the agent's port, and
// receive the program's plaintext.
func (d *delivery) runUntilAgentEnds() error {
	runtime.LockOSThread() // the kernel sends the signal when the thread that has started the program ends
	cmd := d.command()
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	return superviseChild(cmd)
}

// bringUpLoopback is for a Nitro Enclave, whose init process configures no network interface.
func bringUpLoopback() error {
	lo, err := net.InterfaceByName("lo")
	if err != nil || lo.Flags&net.FlagUp != 0 {
		return nil // a sandbox may hide the interfaces; if loopback is really missing, the listener reports that
	}
	return netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: lo.Index}})
}
