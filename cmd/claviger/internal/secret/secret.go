// Package secret implements 'claviger secret' and 'claviger certificate'. None of its commands can read the value of a
// stored secret. The logic is in package secretadmin.
package secret

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// Command returns the command group 'claviger secret'.
func Command(s *cli.Streams) *cobra.Command {
	group := cli.Group("secret", "Store secrets that only a policy's builds can read",
		putCommand(s), deleteCommand(s), approveCommand(s), listCommand(s), showCommand(s))
	group.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 && slices.Contains([]string{"get", "read", "cat"}, args[0]) {
			return cli.Usagef("there is no command %q, because only the builds that a policy allows can read its secrets.\n"+
				"They do so with 'claviger run --secret' or 'claviger agent'. To see a secret's version and writer, use 'claviger secret show'", args[0])
		}
		return cli.NoCommand(cmd, args)
	}
	return group
}
