// Package audit implements 'claviger audit', which shows who obtained a policy's keys and who was refused.
// The logic is in package audittrail.
package audit

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/audittrail"
	"github.com/claviger/claviger/cmd/internal/cli"
)

const keyHelp = "`file` of your SSH key; you must be an approver of the policy"

// Command returns 'claviger audit' with its subcommands.
func Command(s *cli.Streams) *cobra.Command {
	var f audittrail.ReadFlags
	cmd := &cobra.Command{
		Use: "audit POLICY", Short: "Show who obtained a policy's keys and secrets, and who was refused",
		Long: `Lists each key, secret and certificate that the cluster has released under a policy, with the time, the build and the machine.
The requests that each node has refused follow. Whatever may be missing appears as a GAP: lines that were evicted, a recovery,
a key that was handed over, or the refusals of a node that has restarted or does not answer.

With --json, the command prints one JSON object per line, which 'claviger audit verify' can check against the published
transparency log. A log collector uses --grant instead of an approver's key, and --cursor to continue where it stopped.
See docs/how-to/audit.md.`,
		Example: `  claviger audit acme/orders --cluster cluster.json --key ~/.ssh/id_ed25519 --name db --since 7d
  claviger audit acme/orders --cluster cluster.json --grant orders.grant --cursor orders.cursor --follow --json >>orders.jsonl`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return f.Run(cmd.Context(), s, args[0]) },
	}
	flags := cmd.Flags()
	f.Cluster.Register(s, flags)
	flags.StringVar(&f.Key, "key", "", keyHelp)
	flags.StringVar(&f.Grant, "grant", "", "`file` from 'claviger audit grant', instead of --key")
	flags.StringVar(&f.Since, "since", "", "start at this `time`: a date in UTC, RFC 3339, or an age such as 90m, 24h or 7d")
	flags.StringVar(&f.Name, "name", "", "show only the key or secret with this `name`, and the gaps and refusals that name none")
	flags.StringVar(&f.Cursor, "cursor", "", "`file` that stores how far the trail was printed; created on the first run")
	flags.BoolVar(&f.Follow, "follow", false, "keep printing new lines, and wait for the cluster during an outage")
	cmd.AddCommand(grantCommand(s), verifyCommand(s), reportCommand(s))
	return cmd
}

func grantCommand(s *cli.Streams) *cobra.Command {
	var f audittrail.GrantFlags
	cmd := &cobra.Command{
		Use: "grant POLICY", Short: "Let a log collector read a policy's audit trail",
		Long: `Writes a file with which anybody can read the audit trail of one policy, and do nothing else. Keep it as you would a password.
One approver's signature is enough. A grant ends when it expires, when its signer's key is removed from the policy's approvers,
or when the cluster is recovered. It cannot be revoked in another way.`,
		Example: "  claviger audit grant acme/orders --cluster cluster.json --key ~/.ssh/id_ed25519 --out orders.grant",
		Args:    cobra.ExactArgs(1),
		RunE:    func(cmd *cobra.Command, args []string) error { return f.Run(cmd.Context(), s, args[0]) },
	}
	f.Cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&f.Key, "key", "", keyHelp)
	cmd.Flags().StringVar(&f.Out, "out", "", "`file` to create for the grant")
	cmd.Flags().IntVar(&f.Days, "days", 30, fmt.Sprintf("`number` of days for which the grant is valid, at most %d", audittrail.MaxGrantDays))
	return cmd
}

func verifyCommand(s *cli.Streams) *cobra.Command {
	var f audittrail.VerifyFlags
	cmd := &cobra.Command{
		Use: "verify FILE", Short: "Check saved lines against the published transparency log",
		Long: `Checks lines from 'claviger audit --json', without asking the cluster. FILE is a file, or - for standard input. A key release
is verified if the published log contains its record, and the line says what the record says. The command fails if a line is
wrong or not published yet, or if numbers are missing between the lines.

The log does not prove refusals, gaps, the numbers of the lines, or the name that belongs to a policy's id. So it cannot show
that a file is complete: compare the file with the cluster's trail for that.`,
		Example: "  claviger audit verify orders.jsonl --cluster cluster.json --log https://log.example.com --witnesses witnesses.txt",
		Args:    cobra.ExactArgs(1),
		RunE:    func(cmd *cobra.Command, args []string) error { return f.Run(cmd.Context(), s, args[0]) },
	}
	f.Cluster.RegisterOffline(s, cmd.Flags())
	cmd.Flags().StringVar(&f.Log, "log", "", "`directory` or address of the published log")
	cmd.Flags().StringVar(&f.Witnesses, "witnesses", "", "`file` with the log's witnesses and their quorum")
	cmd.Flags().BoolVar(&f.Partial, "partial", false, "accept missing numbers, as in lines that were selected with --name")
	return cmd
}

func reportCommand(s *cli.Streams) *cobra.Command {
	var f audittrail.PeriodFlags
	cmd := &cobra.Command{
		Use: "report POLICY", Short: "Report which builds could obtain keys in a period, who signed for that, and which did",
		Long: `Joins the policy's history with its audit trail. The cluster keeps only the recent part of both, so the command also reads the
journal beside --key, further journals, and the files of a log collector. Whatever they all lack appears as a GAP.

The exit code is 1 if the period has a gap or a key release that no known statement explains, or if an input was not used.
See docs/how-to/audit.md#report-on-a-period.`,
		Example: `  claviger audit report acme/orders --cluster cluster.json --key ~/.ssh/id_ed25519 --since 2026-10-01 --until 2026-12-31 \
      --journal bob.journal --trail orders.jsonl`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return f.Run(cmd.Context(), s, args[0]) },
	}
	flags := cmd.Flags()
	f.Cluster.Register(s, flags)
	flags.StringVar(&f.Key, "key", "", keyHelp)
	flags.StringVar(&f.Grant, "grant", "", "`file` from 'claviger audit grant', instead of --key")
	flags.StringVar(&f.Since, "since", "", "start at this `time`: a date in UTC, RFC 3339, or an age such as 90d")
	flags.StringVar(&f.Until, "until", "", "end at this `time`: RFC 3339, or a date in UTC, which is included")
	flags.StringArrayVar(&f.Journals, "journal", nil, "`file` with an approver's journal; may be repeated")
	flags.StringArrayVar(&f.Trails, "trail", nil, "`file` with lines of 'claviger audit --json', or - for standard input; may be repeated")
	return cmd
}
