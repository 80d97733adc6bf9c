// Package policy has 'claviger policy': what teams do with the policies of their apps.
package policy

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/kds/govern"
)

// Command returns the group with all its commands.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("policy", "Manage the policies that decide which builds obtain keys",
		policyNewCommand(s), policyCheckCommand(s), policyDiffCommand(s), policyDryRunCommand(s), policyProposeCommand(s), policyAllowCommand(s), policyRevokeCommand(s), policyFirmwareCommand(s), policyShowCommand(s), policyHistoryCommand(s), policyListCommand(s),
		policyApproveCommand(s), policyRejectCommand(s), policySubmitCommand(s), policyRegistersCommand(s))
}

// maxDocument bounds a policy's file, in bytes. Comments may fill most of it.
const maxDocument = 128 << 10

// newDocument is a policy that may come into force. Policies in force are never read from YAML, so they keep their meaning.
type newDocument struct {
	govern.Document `yaml:",inline"`
}

// Restrictions implements config.Restricted. An empty list of alternatives lets nobody in, so it is allowed.
func (*newDocument) Restrictions() []string {
	return []string{"allow.", "keys", "limits", "frozen", "writers", "certificates"}
}

// readDocument reads a policy as people write it: YAML, or the JSON that a statement has.
func readDocument(s *cli.Streams, name string) (*govern.Document, error) {
	return readAs[newDocument](s, name)
}

// readAs reads a new document, or one of the past, whose empty values count as missing.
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
