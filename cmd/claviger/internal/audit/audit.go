// Package audit implements 'claviger audit', which shows who obtained a policy's keys and who was refused.
//
// A reader turns the replicated trail and each node's refusals into lines, and passes them through a filter to a printer. Whatever
// it cannot show becomes a line too, a gap. It saves its cursor only after the output, so a line can repeat but is never skipped.
// A [Trail] returns the same lines as values.
package audit

import (
	"context"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
)

const keyHelp = "`file` of your SSH key; you must be an approver of the policy"

type readFlags struct {
	cluster     connect.Flags
	key, grant  string
	since, name string
	cursor      string
	follow      bool
}

// Command returns 'claviger audit' with its subcommands.
func Command(s *cli.Streams) *cobra.Command {
	var f readFlags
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
		RunE: func(cmd *cobra.Command, args []string) error { return f.run(cmd.Context(), s, args[0]) },
	}
	flags := cmd.Flags()
	f.cluster.Register(s, flags)
	flags.StringVar(&f.key, "key", "", keyHelp)
	flags.StringVar(&f.grant, "grant", "", "`file` from 'claviger audit grant', instead of --key")
	flags.StringVar(&f.since, "since", "", "start at this `time`: a date in UTC, RFC 3339, or an age such as 90m, 24h or 7d")
	flags.StringVar(&f.name, "name", "", "show only the key or secret with this `name`, and the gaps and refusals that name none")
	flags.StringVar(&f.cursor, "cursor", "", "`file` that stores how far the trail was printed; created on the first run")
	flags.BoolVar(&f.follow, "follow", false, "keep printing new lines, and wait for the cluster during an outage")
	cmd.AddCommand(grantCommand(s), verifyCommand(s))
	return cmd
}

func (f *readFlags) check() error {
	switch {
	case f.key == "" && f.grant == "":
		return cli.Usagef("--key is missing: specify the SSH key of an approver, or --grant with a file from 'claviger audit grant'")
	case f.key != "" && f.grant != "":
		return cli.Usagef("--key and --grant exclude each other: use one of them")
	case f.cursor != "" && (f.since != "" || f.name != ""):
		return cli.Usagef("--cursor would move past the lines that --since and --name hide: collect all lines, and filter them afterwards")
	}
	return nil
}

func (f *readFlags) run(ctx context.Context, s *cli.Streams, policy string) error {
	if err := f.check(); err != nil {
		return err
	}
	since, err := parseSince(f.since, f.cluster.Now(), f.follow)
	if err != nil {
		return err
	}
	position, err := loadCursor(s, f.cursor)
	if err != nil {
		return err
	}
	if f.cursor != "" && mayEndWithinLine(os.Stdout) {
		if _, err := fmt.Fprintln(s.Out); err != nil {
			return err
		}
	}
	session, err := openSession(&f.cluster, policy)
	if err != nil {
		return err
	}
	defer session.close()
	session.keyFile = f.key
	session.grantFile = f.grant

	r := &reader{streams: s, session: session, cursor: position, filter: filter{since: since, name: f.name}}
	if f.follow || f.cursor != "" {
		r.output = watchOutput(os.Stdout)
	}
	if f.follow {
		return r.follow(ctx)
	}
	if err := r.printNewLines(ctx); err != nil {
		return err
	}
	if !s.JSON && !r.table.hasHeading && f.name == "" { // with --name, the filter has warned
		s.Notice("no key releases, refusals or gaps were found")
	}
	return nil
}
