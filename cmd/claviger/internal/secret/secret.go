// Package secret implements 'claviger secret' and 'claviger certificate'. None of its commands can read the value of a
// stored secret.
package secret

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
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

// path is the full name of a secret, as in acme/shop/db/password.
type path struct {
	policy string // acme/shop
	name   string // db/password
}

func (p path) String() string { return p.policy + "/" + p.name }

// parsePath parses a command's only argument as the full name of a secret. Its errors do not quote the arguments,
// because the user may have passed the secret's value by mistake.
func parsePath(args []string) (path, error) {
	if len(args) > 1 || (len(args) == 1 && strings.Contains(args[0], "=")) {
		return path{}, cli.Usagef("give one name, as in acme/shop/payments. A value never goes on the command line, " +
			"where other programs and the shell's history see it: 'claviger secret put' reads it from --file or standard input")
	}
	parts := strings.SplitN(strings.Join(args, ""), "/", 3)
	if len(parts) < 3 {
		return path{}, cli.Usagef("specify the secret as TEAM/POLICY/NAME, as in acme/shop/payments")
	}
	p := path{parts[0] + "/" + parts[1], parts[2]}
	if _, _, valid := govern.SplitName(p.policy); !valid {
		return path{}, cli.Usagef("the name of a secret begins with its team and policy, which have only a-z, 0-9 and '-', as in acme/shop/payments")
	}
	if err := api.CheckSecretName(p.name); err != nil {
		return path{}, cli.Usagef("%s", strings.TrimPrefix(err.Error(), api.ErrMalformed.Error()+": "))
	}
	return p, nil
}
