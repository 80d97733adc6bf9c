// Package policy implements 'claviger policy', with which teams create, review, approve and inspect policies. It also provides
// the signing flow that other commands use for statements about a policy.
package policy

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/kds/govern"
)

// Command returns 'claviger policy' with its subcommands.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("policy", "Manage the policies that decide which builds obtain keys",
		policyNewCommand(s),
		policyCheckCommand(s),
		policyDiffCommand(s),
		policyDryRunCommand(s),
		policyProposeCommand(s),
		policyAllowCommand(s),
		policyRevokeCommand(s),
		policyFirmwareCommand(s),
		policyShowCommand(s),
		policyHistoryCommand(s),
		policyListCommand(s),
		policyApproveCommand(s),
		policyRejectCommand(s),
		policySubmitCommand(s),
		policyRegistersCommand(s),
	)
}

// maxDocument is the maximum size of a policy file, in bytes. It is generous, because comments may make up most of the file.
const maxDocument = 128 << 10

// newDocument is a policy document that is about to be proposed, and is therefore parsed strictly: see Restrictions. The
// stricter parsing cannot change the meaning of a policy in force, because that is never read from YAML.
type newDocument struct {
	govern.Document `yaml:",inline"`
}

// Restrictions implements config.Restricted. It lists the settings that must not be present with an empty value. The list
// "allow" itself may be empty, because such a policy allows no build.
func (*newDocument) Restrictions() []string {
	return []string{"allow.", "keys", "limits", "frozen", "writers", "certificates"}
}

// readDocument reads a new policy document from a file, in YAML or in the JSON of a statement.
func readDocument(s *cli.Streams, name string) (*govern.Document, error) {
	return readAs[newDocument](s, name)
}

// readAs reads a policy document as the type T. T is newDocument for a new document, or govern.Document for an earlier one, in
// which empty values count as absent.
func readAs[T any, P interface {
	*T
	Normal() (*govern.Document, error)
}](s *cli.Streams, name string) (*govern.Document, error) {
	raw, err := s.ReadFile(name, maxDocument)
	if err != nil {
		return nil, err
	}
	written, err := config.Parse[T](raw)
	if err != nil {
		return nil, cli.Usagef("%s: %w", name, err)
	}
	d, err := P(&written).Normal()
	if err != nil {
		return nil, cli.Usagef("%s: %w", name, err)
	}
	return d, nil
}
