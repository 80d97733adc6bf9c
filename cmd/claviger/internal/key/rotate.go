package key

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func keyRotateCommand(s *cli.Streams) *cobra.Command {
	var f policy.StepFlags
	cmd := &cobra.Command{
		Use: "rotate POLICY", Short: "Give a policy's keys a new version",
		Long: `Adds a version of the policy's keys. The old versions stay until 'claviger key retire' ends them.

Apps and function hosts move their stores to the new version by themselves. A disk moves with 'claviger disk rekey'. A key that a program
was given keeps its version, until the program says that it has moved its data. 'claviger key inventory' shows who is still on an old
version.` + policy.HowToApprove,
		Example: "  claviger key rotate acme/orders --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return count(cmd, s, &f, args[0], govern.RotateKeys, func(st *govern.Statement, now uint64) error {
				st.Counter = now + 1
				return nil
			})
		},
	}
	f.Register(s, cmd.Flags())
	return cmd
}

func keyRetireCommand(s *cli.Streams) *cobra.Command {
	var f policy.StepFlags
	var counter uint64
	var gone []string
	var loseData bool
	cmd := &cobra.Command{
		Use: "retire POLICY", Short: "Let nobody have a policy's old keys any more",
		Long: `Keys of the counter, and of all before it, are never released again. Data and backups that are still encrypted with them are lost. This
cannot be taken back.

The cluster refuses while a holder needs these keys, and names it. 'claviger key inventory' lists all holders:

  store    of an app or function host. It moves by itself while it runs
  disk     moves with 'claviger disk rekey'
  program  a key of 'run', 'credentials' or users' code. Encrypt its data again. A guest then says so with 'claviger run-key keep'
  named    a version that a program asks for by its number. Remove the setting, then use 'claviger run-key keep'
  build    got keys, and does not say what it needs: an earlier release, or a program that uses kds/client. Update it on every machine,
           move its data, and name it with --gone. build:earlier stands for all that got keys before the cluster's records began

Name a holder that is gone for good with --gone.` + policy.HowToApprove,
		Example: `  claviger key retire acme/orders --counter 1 --cluster cluster.json --key ~/.ssh/id_ed25519
  claviger key retire acme/orders --counter 1 --gone store:old-app --cluster cluster.json --key ~/.ssh/id_ed25519`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			for _, holder := range gone {
				if _, err := api.ParseHolder(holder); err != nil {
					return cli.Usagef("--gone %q: %w; write KIND:NAME, as 'claviger key inventory' shows it", holder, err)
				}
			}
			return count(cmd, s, &f, args[0], govern.RetireKeys, func(st *govern.Statement, now uint64) error {
				if counter == 0 || counter >= now {
					return cli.Usagef("--counter %d: the keys are at %d, which stays; write a lower one, or rotate them first", counter, now)
				}
				st.Counter, st.Gone, st.LoseDataUnsafe = counter, strings.Join(gone, " "), loseData
				return nil
			})
		},
	}
	f.Register(s, cmd.Flags())
	cmd.Flags().Uint64Var(&counter, "counter", 0, "last `counter` to retire")
	cmd.Flags().StringArrayVar(&gone, "gone", nil, "`KIND:NAME` of a holder that is gone for good, so that it does not prevent the retirement; may be repeated")
	cmd.Flags().BoolVar(&loseData, "lose-data-unsafe", false, "retire the keys though holders need them: their data is lost")
	return cmd
}

// count makes a statement about the counter of a policy's keys, which fill completes.
func count(cmd *cobra.Command, s *cli.Streams, f *policy.StepFlags, which string, kind govern.Kind, fill func(st *govern.Statement, now uint64) error) error {
	return f.Run(cmd, s, func(ctx context.Context, v *connect.View) (*govern.Statement, []string, error) {
		p, events, err := policy.Inspect(ctx, v, which)
		if err != nil {
			return nil, nil, err
		}
		st, err := f.Following(kind, &p)
		if err != nil {
			return nil, nil, err
		}
		st.Name = p.Name
		if err := fill(st, p.Counter); err != nil {
			return nil, nil, err
		}
		return st, policy.ExplainStep(st, govern.InForce(events)), nil
	})
}
