package attest

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest/ear"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/internal/verdict"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

type jwksFlags struct {
	cluster    connect.Flags
	alg        string
	constraint string
}

func attestKeysCommand(s *cli.Streams) *cobra.Command {
	var f jwksFlags
	cmd := &cobra.Command{
		Use: "jwks", Short: "Print the pinned cluster's key as a JWKS, for generic JWT libraries",
		Long: `Prints the key that signs the cluster's attestation results, as a JSON Web Key Set. The key is read from the cluster
file and verified offline against the cluster id. The nodes serve the same document at /.well-known/jwks.json.

A valid signature is not enough, because the cluster signs results for anybody's enclave and constraint. With --constraint,
the command also prints the values that your code must compare, on standard error. docs/how-to/relying-parties.md has
examples.`,
		Example: `  claviger attest jwks --cluster cluster.json --constraint "C:$MRENCLAVE" >jwks.json`,
		Args:    cobra.NoArgs,
		RunE:    func(*cobra.Command, []string) error { return f.run(s) },
	}
	flags := cmd.Flags()
	f.cluster.RegisterOffline(s, flags)
	flags.StringVar(&f.alg, "alg", "", "algorithm `name` in the key: EdDSA (default) or Ed25519, to match the results")
	flags.StringVar(&f.constraint, "constraint", "", "`text` of your constraint; prints the claims that a result must have")
	return cmd
}

func (f *jwksFlags) run(s *cli.Streams) error {
	if err := api.CheckAlg(f.alg); err != nil {
		return cli.Usagef("--alg: %w", err)
	}
	file, err := f.cluster.PinnedOffline()
	if err != nil {
		return err
	}
	verifier, err := client.NewTokenVerifier(file.ClusterID, file.Manifest, file.IdentityKey)
	if err != nil {
		return err
	}
	set, err := verifier.KeySet().For(f.alg)
	if err != nil {
		return err
	}
	if f.constraint != "" {
		if err := printExpectedClaims(s, file.ClusterID, f.constraint); err != nil {
			return err
		}
	}
	return s.PrintJSON(set)
}

// printExpectedClaims parses the text of a constraint, and prints the claims that a relying party must compare for it. It
// writes to standard error, so that standard output contains only the key set.
func printExpectedClaims(s *cli.Streams, cluster api.ID, text string) error {
	constraint, err := userinput.ParseConstraint("--constraint", text)
	if err != nil {
		return err
	}
	if err := verdict.CheckConstraint(constraint); err != nil {
		return err
	}
	policyID, err := api.PolicyURN(constraint.String())
	if err != nil {
		return err
	}
	s.Notice("expected issuer: " + api.ClusterURN(cluster))
	s.Notice("expected status: " + ear.Affirming.String())
	s.Notice("expected constraint: " + constraint.String())
	s.Notice("expected appraisal policy id: " + policyID)
	s.Notice("Also check the expiry, your nonce and the report data, as docs/how-to/relying-parties.md shows.")
	return nil
}
