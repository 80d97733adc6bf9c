package dev

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/devpolicy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/kds/api"
)

// guestKinds lists the values of --kind. The first one is the default, as in 'claviger run'.
var guestKinds = []string{string(enclave.TDX), string(enclave.NitroTPM), string(enclave.Nitro), string(enclave.SGX)}

func initGuestCommand(s *cli.Streams) *cobra.Command {
	var f connect.Flags
	var kind string
	cmd := &cobra.Command{
		Use: "guest NAME", Short: "Create a policy for a simulated guest on 'claviger dev'",
		Long: `Creates the policy dev/NAME on 'claviger dev'. It allows the simulated guest image NAME and issues certificates for localhost. A
key next to the cluster file approves changes and writes secrets. For other clusters, see 'claviger policy new'.`,
		Example: "  claviger init guest shop",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !api.ValidSlot(args[0]) {
				return cli.Usagef("%q is not a valid name: use up to %d of a-z, 0-9 and '-'", args[0], api.MaxSlot)
			}
			if !slices.Contains(guestKinds, kind) {
				return cli.Usagef("--kind is %.40q; write %s", kind, strings.Join(guestKinds, ", "))
			}

			g := devpolicy.DescribeGuest(&f, args[0], enclave.Kind(kind))
			if err := g.Register(cmd.Context(), &f); err != nil {
				return err
			}
			return s.Print(g, func(w io.Writer) {
				g.PrintText(w)
				printAgentCommand(w, g, kind)
			})
		},
	}
	f.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&kind, "kind", guestKinds[0], "`kind` of the simulated guest: tdx, sgx for Gramine, or nitro-tpm or nitro with 'claviger dev --aws'")
	cli.Choices(cmd, "kind", guestKinds...)
	return cmd
}

func printAgentCommand(w io.Writer, g *devpolicy.Guest, kind string) {
	kindFlag := ""
	if kind != guestKinds[0] {
		kindFlag = " --kind " + kind
	}
	fmt.Fprint(w, "\nOr start a program that seals and signs with the package claviger for Python or Node; see docs/reference/packages.md:\n\n")
	fmt.Fprintf(w, "  claviger agent --machine vm%s --image %s --policy %s -- python3 app.py\n", kindFlag, g.Image, g.Name)
}
