package secretadmin

import (
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Path is the full name of a secret, as in acme/shop/db/password.
type Path struct {
	Policy string // acme/shop
	Name   string // db/password
}

func (p Path) String() string { return p.Policy + "/" + p.Name }

// ParsePath parses a command's only argument as the full name of a secret. Its errors do not quote the arguments,
// because the user may have passed the secret's value by mistake.
func ParsePath(args []string) (Path, error) {
	if len(args) > 1 || (len(args) == 1 && strings.Contains(args[0], "=")) {
		return Path{}, cli.Usagef("give one name, as in acme/shop/payments. A value never goes on the command line, " +
			"where other programs and the shell's history see it: 'claviger secret put' reads it from --file or standard input")
	}
	parts := strings.SplitN(strings.Join(args, ""), "/", 3)
	if len(parts) < 3 {
		return Path{}, cli.Usagef("specify the secret as TEAM/POLICY/NAME, as in acme/shop/payments")
	}
	p := Path{parts[0] + "/" + parts[1], parts[2]}
	if _, _, valid := govern.SplitName(p.Policy); !valid {
		return Path{}, cli.Usagef("the name of a secret begins with its team and policy, which have only a-z, 0-9 and '-', as in acme/shop/payments")
	}
	if err := api.CheckSecretName(p.Name); err != nil {
		return Path{}, cli.Usagef("%s", strings.TrimPrefix(err.Error(), api.ErrMalformed.Error()+": "))
	}
	return p, nil
}
