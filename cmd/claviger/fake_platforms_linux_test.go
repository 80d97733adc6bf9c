package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/here"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/cmd/internal/guest"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/testing/fakevm"
)

// onFake is main of 'on-fake PLACE MACHINE PROGRAM ARGUMENT...'. It runs the code of a program for real hardware on a fake VM.
func onFake() {
	cli.Main(func(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
		world, err := sim.OpenWorld(os.Getenv(connect.SimVariable))
		var vm *fakevm.VM
		if err == nil {
			vm, err = fakevm.New(world, args[0], args[1])
		}
		if err != nil {
			fmt.Fprintln(stderr, err)
			return 3
		}
		s := &cli.Streams{Env: env, In: stdin, Out: stdout, Err: stderr}
		machine := vm.Options()
		return cli.Run(ctx, cli.Group("on-fake", "",
			cli.Group("claviger", "", here.CommandOn(s, machine)),
			cli.Group("claviger-guest", "", guest.RunCommand(s, func() guest.Source { return &guest.Hardware{Machine: machine} })),
			nodeOn(s, machine),
		), s, args[2:])
	})
}

// nodeOn is like the command of kdsd.Start, but runs on the given machine.
func nodeOn(s *cli.Streams, machine platform.Options) *cobra.Command {
	var begin kdsd.ModeFlags
	cmd := &cobra.Command{Use: "clavigerd", Args: cobra.ExactArgs(1), RunE: func(cmd *cobra.Command, args []string) error {
		mode, err := begin.Mode()
		if err != nil {
			return err
		}
		c, log, err := daemon.Load(s, args[0], func(c *kdsd.Config) daemon.Log { return c.Log })
		if err != nil {
			return err
		}
		machine.Collateral = &c.Collateral
		machine.Log = log
		machine.Node = true
		place, err := platform.Open(machine)
		if err != nil {
			return err
		}
		return errors.Join(kdsd.Run(cmd.Context(), c, kdsd.Platform{Place: place, Approve: c.ApproveByFile(log)}, mode, log), place.Close())
	}}
	begin.Register(cmd.Flags())
	return cmd
}
