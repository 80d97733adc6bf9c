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
	return cli.Group("policy", "Say which builds get the same keys, and change it together",
		policyNewCommand(s), policyCheckCommand(s), policyDiffCommand(s), policyDryRunCommand(s), policyProposeCommand(s), policyAllowCommand(s), policyFirmwareCommand(s), policyShowCommand(s), policyHistoryCommand(s), policyListCommand(s),
		policyApproveCommand(s), policyRejectCommand(s), policySubmitCommand(s), policyRegistersCommand(s))
}

// maxDocument bounds a policy's file, in bytes. Comments may fill most of it.
const maxDocument = 128 << 10

// readDocument reads a policy as people write it: YAML, or the JSON that a statement has.
func readDocument(s *cli.Streams, name string) (*govern.Document, error) {
	raw, err := s.ReadFile(name, maxDocument)
	if err != nil {
		return nil, err
	}
	written, err := config.Parse[govern.Document](raw)
	if err != nil {
		return nil, cli.Usagef("%s: %w", name, err)
	}
	d, err := written.Normal()
	if err != nil {
		return nil, cli.Usagef("%s: %w", name, err)
	}
	return d, nil
}
