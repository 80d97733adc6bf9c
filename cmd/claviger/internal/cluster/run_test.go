package cluster

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
)

// RecoverCommand is recovery.Command. That package imports this one, so only an external test file can name it.
var RecoverCommand func(*cli.Streams) *cobra.Command

var run = clitest.Program(func(s *cli.Streams) *cobra.Command {
	group := Command(s)
	group.AddCommand(RecoverCommand(s))
	return group
})
