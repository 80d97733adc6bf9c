package policy

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/approval"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func policyProposeCommand(s *cli.Streams) *cobra.Command {
	var f approval.StepFlags
	var fresh, lost bool
	var id string
	cmd := &cobra.Command{
		Use: "propose FILE", Short: "Create a policy or propose a change to it",
		Long: `Compares a policy file with the cluster's policy of the same name, and describes the changes. Creating a policy requires
the signature of one team member (see 'claviger cluster team'). Changing it requires the current policy's threshold of
approvers. A file that restores something that was removed, such as a revoked build, is signed only with --bring-back.` + approval.HowToApprove,
		Example: `  claviger policy propose orders.yaml --cluster cluster.json
  claviger policy propose orders.yaml --cluster cluster.json --key ~/.ssh/id_ed25519`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := readDocument(s, args[0])
			if err != nil {
				return err
			}
			if fresh && lost {
				return cli.Usagef("--new and --lost exclude each other: leave one out")
			}
			if fresh && id != "" {
				return cli.Usagef("--id names a policy that already exists: propose its change without --new")
			}
			if fresh {
				return f.Run(cmd.Context(), admin.Create(d, admin.NeverExisted))
			}
			if lost {
				former, err := api.ParseID(strings.TrimPrefix(id, "POLICY:"))
				if err != nil {
					return cli.Usagef("--lost needs --id with the lost policy's id: the 64 hex digits that its workloads have after POLICY:")
				}
				return f.Run(cmd.Context(), admin.Recreate(d, former))
			}
			return f.Run(cmd.Context(), admin.Propose(d, id))
		},
	}
	f.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&id, "id", "", "`id` of the lost policy, or of the policy to change if another took its name after a recovery")
	f.RegisterBringBack(cmd.Flags())
	cmd.Flags().BoolVar(&fresh, "new", false,
		"declare that the policy never existed before: it gets a fresh id. This is the default after a recovery that lost entries")
	cmd.Flags().BoolVar(&lost, "lost", false,
		"create a lost policy again from its first document, if no journal has it: it gets the --id and its keys again, and is closed until 'claviger repair'")
	return cmd
}

func policyApproveCommand(s *cli.Streams) *cobra.Command {
	var f approval.StepFlags
	var proposal string
	cmd := &cobra.Command{
		Use: "approve POLICY", Short: "Review and sign a pending statement",
		Long: `Describes a statement that awaits approval. To sign it, pass --key and --proposal with the hash that you reviewed, which
prevents the statement from being swapped.` + approval.HowToApprove,
		Example: `  claviger policy approve acme/orders --cluster cluster.json
  claviger policy approve acme/orders --cluster cluster.json --proposal 4fe6… --key ~/.ssh/id_ed25519`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if f.Signs() && !f.DryRun && proposal == "" {
				return cli.Usagef("--key requires --proposal: run the command without --key, review the statement, and pass the hash that it prints")
			}
			f.Review = proposal == ""
			return f.Run(cmd.Context(), admin.Approval(args[0], proposal))
		},
	}
	f.RegisterSigning(s, cmd.Flags())
	f.RegisterBringBack(cmd.Flags())
	cmd.Flags().StringVar(&f.Out, "out", "", approval.OutHelp)
	cmd.Flags().StringVar(&proposal, "proposal", "", "`hash` of the statement, as shown without --key")
	return cmd
}

func policyRejectCommand(s *cli.Streams) *cobra.Command {
	var f approval.StepFlags
	var proposal string
	cmd := &cobra.Command{
		Use: "reject POLICY", Short: "Reject or withdraw a pending statement",
		Long: `The proposer can withdraw a statement alone. Otherwise it is discarded when too few approvers remain to reach the
threshold. An approver who has rejected a statement can no longer sign it.

If a removal that you have signed has ended without being applied, rejecting it tells your journal that you no longer want it.` + approval.HowToApprove,
		Example: "  claviger policy reject acme/orders --cluster cluster.json --proposal 4fe6… --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.Run(cmd.Context(), admin.Rejection(args[0], proposal))
		},
	}
	f.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&proposal, "proposal", "", "`hash` of the statement; needed if several are pending")
	return cmd
}

func policySubmitCommand(s *cli.Streams) *cobra.Command {
	var f approval.StepFlags
	var journals []string
	var acceptAll string
	cmd := &cobra.Command{
		Use: "submit STATEMENT SIGNATURE...", Short: "Submit signatures that were created on another machine",
		Long: `Submits a statement written by --out, with signatures from 'ssh-keygen -Y sign -n claviger-v1 -f KEY STATEMENT'. Anyone
can submit them, because the signatures authorise the change.`,
		Example: "  claviger policy submit change.json alice.sig bob.sig --cluster cluster.json",
		Args:    cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if slices.ContainsFunc(journals, func(name string) bool { return !strings.HasSuffix(name, journal.Suffix) }) {
				return cli.Usagef("--journal: the file's name must end in %s", journal.Suffix)
			}
			saved, err := s.ReadFile(args[0], 2*govern.MaxStatement) // twice the size, because it may have been saved as UTF-16
			if err != nil {
				return err
			}
			st, text, err := govern.ReadStatement(saved)
			if err != nil {
				return fmt.Errorf("%s: %w", args[0], err)
			}
			var signatures [][]byte
			for _, name := range args[1:] {
				signature, err := readSignature(s, name, text, args[0], saved)
				if err != nil {
					return err
				}
				signatures = append(signatures, signature)
			}

			return f.SubmitSigned(cmd, st, signatures, acceptAll, journals)
		},
	}
	f.Cluster.Register(s, cmd.Flags())
	f.RegisterBringBack(cmd.Flags())
	cmd.Flags().StringArrayVar(&journals, "journal", nil, "`file` of a journal that records the statement for 'claviger repair'; may be repeated")
	cmd.Flags().StringVar(&acceptAll, "accept-all", "", "`file` of the backup, or its manifest backup.json, for a statement that accepts it")
	return cmd
}

// readSignature reads a signature from signatureFile, and verifies it against the canonical text of a statement. If that
// fails, it tries the raw bytes of statementFile, given in saved, to diagnose a signature of an altered copy.
func readSignature(s *cli.Streams, signatureFile string, text []byte, statementFile string, saved []byte) ([]byte, error) {
	raw, err := s.ReadFile(signatureFile, 8*govern.MaxSignature) // leaves room for the armor and for UTF-16
	if err != nil {
		return nil, err
	}
	signature, err := govern.ParseSignature(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", signatureFile, err)
	}
	if _, err := govern.Verify(text, signature); err != nil {
		if _, savedErr := govern.Verify(saved, signature); savedErr == nil {
			err = fmt.Errorf("%w: %s was altered before it was signed, perhaps its line ends; sign it as 'claviger policy' wrote it", err, statementFile)
		}
		return nil, fmt.Errorf("%s: %w", signatureFile, err)
	}
	return signature, nil
}
