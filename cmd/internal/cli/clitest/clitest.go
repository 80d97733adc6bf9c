// Package clitest runs groups of commands in a test, and has what such tests share.
package clitest

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/testing/commandtest"
)

// Program returns the entry point of a binary with only the given commands, so that their tests need not link the whole binary.
func Program(commands ...func(*cli.Streams) *cobra.Command) commandtest.Run {
	return func(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
		s := &cli.Streams{Env: env, In: stdin, Out: stdout, Err: stderr}
		root := &cobra.Command{Use: "claviger", Args: cli.NoCommand, RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() }}
		for _, command := range commands {
			root.AddCommand(command(s))
		}
		return cli.Run(ctx, root, s, args)
	}
}
