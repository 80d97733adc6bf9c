// Package quote has 'claviger quote' and 'claviger bench': look into quotes and verify them offline.
package quote

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// Command returns the group with all its commands.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("quote", "Inspect quotes and verify them offline", quoteInspectCommand(s), quoteVerifyCommand(s))
}
