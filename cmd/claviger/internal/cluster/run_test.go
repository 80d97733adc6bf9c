package cluster

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
)

// WholeCommand is operate.Command, which adds 'apply' and 'recover'. That package imports this one, so only an external
// test file can name it.
var WholeCommand func(*cli.Streams) *cobra.Command

var run = clitest.Program(func(s *cli.Streams) *cobra.Command { return WholeCommand(s) })
