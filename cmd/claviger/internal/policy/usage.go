package policy

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

func policyDryRunCommand(s *cli.Streams) *cobra.Command {
	var r admin.Reader
	var failOnLoss bool
	cmd := &cobra.Command{
		Use: "dry-run FILE", Short: "Show which workloads would lose access under a changed policy",
		Long: `Evaluates the policy file against the evidence of workloads that recently obtained keys or polled the cluster. Nodes
remember only the evidence since they started, so earlier builds are judged by their recorded measurements.`,
		Example: "  claviger policy dry-run orders.yaml --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := readDocument(s, args[0])
			if err != nil {
				return err
			}
			t, err := r.Try(cmd.Context(), d)
			if err != nil {
				return err
			}
			if err := s.Print(t, func(w io.Writer) { writeTrial(w, t) }); err != nil {
				return err
			}
			if failOnLoss && (len(t.Lose) > 0 || len(t.Missing) > 0) {
				return errors.New("a workload would lose access, or a node did not answer")
			}
			if failOnLoss && len(t.Incomplete) > 0 {
				return errors.New("the list is incomplete, so a workload may lose access")
			}
			if failOnLoss && t.NarrowsKeys && len(t.Keep) > 0 {
				return errors.New("a workload may lose a key or a certificate under the new rules")
			}
			return nil
		},
	}
	admin.RegisterReader(&r, s, cmd)
	cmd.Flags().BoolVar(&failOnLoss, "fail-on-loss", false, "exit with code 1 if a workload would lose access, or the list is incomplete")
	return cmd
}

func writeTrial(w io.Writer, t *admin.Trial) {
	table := cli.Rows{W: w}
	table.Add("policy", "%s", t.Policy)
	if t.New {
		fmt.Fprintln(w, "\nThe cluster has no policy of this name, so no workload loses access.")
		return
	}
	for _, part := range []struct {
		name string
		list []api.PolicyWitness
	}{{"LOSES access", t.Lose}, {"gains access", t.Gain}, {"keeps access", t.Keep}} {
		for _, x := range part.list {
			if x.Status == "" {
				table.Add(part.name, "%s", admin.LossText(x))
				continue
			}
			table.Add(part.name, "%s, TCB %s, %s, last seen at %s",
				clusterstatus.BuildText(x.Build), x.Status, cli.Count(x.Releases, "key release"), x.Last.Format(time.RFC3339))
			for _, f := range x.Failures {
				table.Add("", "%s %s: want %s, got %s", f.Alternative, f.Clause, f.Want, f.Got)
			}
		}
	}
	if len(t.Missing) > 0 {
		table.Add("NO ANSWER", "from %s: workloads that obtained keys there may also lose access", strings.Join(t.Missing, ", "))
	}
	table.List("INCOMPLETE", t.Incomplete)
	if t.NarrowsKeys {
		table.Add("NOT CHECKED", "%s", admin.KeyRulesCaution)
	}
	workloads := len(t.Lose) + len(t.Gain) + len(t.Keep)
	if workloads == 0 && len(t.Missing) == 0 && len(t.Incomplete) == 0 {
		fmt.Fprintln(w, "\nNo workload that the nodes have seen since they started gains, keeps or loses access.")
	}
	if t.More > 0 {
		fmt.Fprintf(w, "\n%d more kinds of evidence are not shown; affected workloads are listed first.\n", t.More)
	}
}
