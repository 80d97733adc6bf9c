package secret

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/secretadmin"
	"github.com/claviger/claviger/cmd/internal/cli"
)

const howToSign = `

The request must be signed by one of the policy's writers or by its threshold of approvers. --key is your SSH key. If
other approvers must sign too, write a request file with --out, which they pass to 'claviger secret approve'.`

func putCommand(s *cli.Streams) *cobra.Command {
	var f secretadmin.WriteFlags
	var from secretadmin.ValueFlags
	cmd := &cobra.Command{
		Use: "put TEAM/POLICY/NAME", Short: "Store a value, or a whole .env file, as the next version of a secret",
		Long: `Encrypts a value on this machine, and stores it in the cluster. Only builds that the policy allows can read it. A value has up to
64 KiB, and is kept byte for byte. NAME has A-Z, a-z, 0-9, '_', '-', '.' and '/'.

The new value replaces the old one with all its fields. To change one variable of a Compose file, store its value as env.VARIABLE.` + howToSign,
		Example: `  claviger secret put acme/shop/payments --file key.txt --key ~/.ssh/id_ed25519
  claviger secret put acme/shop/env --env-file .env --key ~/.ssh/id_ed25519
  claviger secret put acme/shop/payments --file key.txt --key ~/.ssh/id_ed25519 --out request.json`,
		Args: cobra.ArbitraryArgs, // ParsePath checks them, because cobra's errors would quote a value that was passed by mistake
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.RunPut(cmd.Context(), &from, args)
		},
	}
	from.Register(cmd.Flags())
	cmd.Flags().BoolVar(&f.WithoutFiles, "no-files", false,
		"skip the check for names that conflict as files in 'claviger agent --files', such as db and db/password; saves one signature")
	f.RegisterNew(s, cmd)
	return cmd
}

func deleteCommand(s *cli.Streams) *cobra.Command {
	var f secretadmin.WriteFlags
	cmd := &cobra.Command{
		Use: "delete TEAM/POLICY/NAME", Short: "Delete a secret",
		Long:    `The cluster stops releasing the secret. Programs that have read it still know it, so also change the password where it is used.` + howToSign,
		Example: "  claviger secret delete acme/shop/payments --key ~/.ssh/id_ed25519",
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.RunDelete(cmd.Context(), args)
		},
	}
	f.RegisterNew(s, cmd)
	return cmd
}

func approveCommand(s *cli.Streams) *cobra.Command {
	var f secretadmin.WriteFlags
	var send bool
	var proposal string
	cmd := &cobra.Command{
		Use: "approve REQUEST", Short: "Review and sign another approver's request file",
		Long: `Shows what a request of 'claviger secret put --out' or 'delete --out' does, and who has signed it. With --key and --proposal, the hash of
the statement that you have read, it adds your signature to the file. The last signature that is needed also sends the request.

You cannot see the value. Ask the first signer what it is, and compare the statement's hash.`,
		Example: `  claviger secret approve request.json
  claviger secret approve request.json --proposal 4fe6… --key ~/.ssh/id_ed25519`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.RunApprove(cmd.Context(), args[0], proposal, send)
		},
	}
	f.Register(s, cmd)
	cmd.Flags().StringVar(&proposal, "proposal", "", "`hash` of the statement, as shown without --key")
	cmd.Flags().BoolVar(&send, "send", false, "send a request that has all its signatures, without signing")
	return cmd
}
