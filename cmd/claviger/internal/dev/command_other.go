//go:build !linux

package dev

import (
	"context"
	"log/slog"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

func runOnTemporaryCluster(context.Context, *cli.Streams, *cobra.Command, *slog.Logger, []string) error {
	return cli.Usagef("-- COMMAND needs Linux, as the agent does: run it in a container or a VM")
}
