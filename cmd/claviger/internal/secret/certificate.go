package secret

import (
	"context"
	"encoding/pem"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// CertificateCommand returns the command group 'claviger certificate', for the cluster's CA.
func CertificateCommand(s *cli.Streams) *cobra.Command {
	return cli.Group("certificate", "Get the CA certificates that verify guests' TLS certificates", bundleCommand(s))
}

func bundleCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	var file string
	cmd := &cobra.Command{
		Use: "bundle", Short: "Print the cluster's CA certificates as PEM, for external clients",
		Long: `Fetches the CA certificates from an attested node. The CA signs for all teams of the cluster, so clients must also check the
server's DNS name or SPIFFE id. Configure the bundle for individual programs; do not add it to the system trust store.`,
		Example: `  claviger certificate bundle --out ca.pem
  curl --cacert ca.pem https://shop.acme.example/`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var out struct {
				TrustDomain string `json:"trust_domain"`
				PEM         string `json:"pem"`
			}
			err := cluster.WithCompliantMember(cmd.Context(), func(ctx context.Context, v *connect.View) error {
				bundle, err := v.Client.Bundle(ctx)
				out.TrustDomain = api.TrustDomain(v.Now.ClusterID)
				for _, ca := range bundle {
					out.PEM += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Raw}))
				}
				return connect.Unreached(err)
			})
			if err != nil {
				return err
			}
			text := out.PEM
			if file != "" && !cli.IsStdout(file) {
				if err := files.Replace(file, []byte(out.PEM)); err != nil {
					return err
				}
				text = fmt.Sprintf("%s has the CA of spiffe://%s\n", file, out.TrustDomain)
			}
			return s.Print(out, func(w io.Writer) { fmt.Fprint(w, text) })
		},
	}
	cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&file, "out", "", "`file` for the bundle; default standard output")
	return cmd
}
