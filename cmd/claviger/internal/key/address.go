package key

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/keypair"
	"github.com/claviger/claviger/kds/client"
)

// addAddressForm lets 'key public' take the address of a program's key pair, instead of the flags that select a key.
func addAddressForm(s *cli.Streams, cmd *cobra.Command, cluster *connect.Flags, asAge *bool) {
	var asJWKS bool
	cmd.Flags().BoolVar(&asJWKS, "jwks", false, "print the JWK Set that verifies the signatures of an address")
	cmd.Use += " [ADDRESS]"
	cmd.Long += `

The address POLICY:<id>/NAME/KEY stands for the key pair KEY of the program NAME, as in Keys.Decrypt and Keys.Sign. With --age you get
the recipient of its newest version, and with --jwks the keys of all enabled versions.`
	cmd.Example += "\n  claviger key public \"$POLICY/orders/receipts\" --jwks >receipts.jwks"
	cmd.Args = cobra.MaximumNArgs(1)

	runWithFlags := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 && !asJWKS {
			return runWithFlags(cmd, args)
		}
		if len(args) == 0 || *asAge == asJWKS {
			return cli.Usagef("specify an address, POLICY:<id>/NAME/KEY, with either --age or --jwks")
		}
		selectors := []string{"policy", "constraint", "name", "app", "purpose", "generation", "generation-id", "key-version", "counter", "pem"}
		if i := slices.IndexFunc(selectors, cmd.Flags().Changed); i >= 0 {
			return cli.Usagef("--%s does not apply to an address, which always stands for the current keys", selectors[i])
		}
		address, err := keypair.ParseAddress(args[0])
		if err != nil {
			return &cli.UsageError{Err: err}
		}
		t, err := cluster.Open()
		if err != nil {
			return err
		}
		return cluster.Call(cmd.Context(), t, nil, func(ctx context.Context, c *client.Client) error {
			if asJWKS {
				return printJWKS(ctx, s, c, address)
			}
			public, err := keypair.FetchPublic(ctx, c, address, keypair.Encryption, nil)
			if err != nil {
				return err
			}
			return printPublic(s, public.Keys[0], *asAge)
		})
	}
}

func printJWKS(ctx context.Context, s *cli.Streams, c *client.Client, address keypair.Address) error {
	public, err := keypair.FetchPublic(ctx, c, address, keypair.Signing, nil)
	if err != nil {
		return err
	}
	set, err := public.JWKS()
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(s.Out, "%s\n", set)
	return err
}
