// Package quote implements 'claviger quote', which inspects quotes and verifies them offline, and 'claviger bench', which
// measures the speed of that verification.
package quote

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// Command returns 'claviger quote' with its subcommands.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("quote", "Inspect Intel SGX and TDX (DCAP) quotes, and verify them offline", quoteInspectCommand(s), quoteVerifyCommand(s))
}
