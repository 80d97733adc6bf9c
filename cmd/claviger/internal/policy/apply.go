package policy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/approval"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// stateFailed is the state of a file that has an error instead of a plan.
const stateFailed admin.State = "failed"

type applyFlags struct {
	approval.StepFlags
	options admin.ApplyOptions
}

func policyApplyCommand(s *cli.Streams) *cobra.Command {
	var f applyFlags
	cmd := &cobra.Command{
		Use: "apply DIR", Short: "Bring the cluster's policies in line with a folder of policy files",
		Long: `Compares every .yaml and .yml file below DIR with the cluster. Without --key, it prints the plan. With --key, it signs each
difference. Every approver runs the same command in their own checkout, and their signatures add up.

It refuses a file that would restore a removed build, approver or writer, as an outdated checkout does. To restore one on
purpose, use 'claviger policy propose --bring-back'. A policy without a file stays as it is. If a file equals the policy
again, the command withdraws a grant that only this key has proposed with it.

While a policy awaits its repair after a recovery, its file is refused. --dry-run then shows the differences, which may be lost changes.

Exit codes: 0 if every file is in force, 4 if changes are planned or waiting, 1 if something was refused or failed, and 2 if a
flag or a file is invalid, in which case nothing is signed.`,
		Example: `  claviger policy apply policies/ --cluster cluster.json
  claviger policy apply policies/ --cluster cluster.json --key ~/.ssh/id_ed25519`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return f.applyFolder(cmd.Context(), s, args[0]) },
	}
	flags := cmd.Flags()
	f.RegisterSigning(s, flags)
	flags.StringVar(&f.Expires, "expires", "", admin.ExpiresHelp)
	flags.BoolVar(&f.options.Create, "create", false, "also create the policies that the cluster does not have")
	flags.StringArrayVar(&f.options.Only, "proposal", nil, "sign only the statement with this `hash`, from a plan with the same --expires; may be repeated")
	return cmd
}

func (f *applyFlags) checkFlags() error {
	for _, hash := range f.options.Only {
		if len(hash) != 64 || strings.Trim(hash, "0123456789abcdef") != "" {
			return fmt.Errorf("--proposal %.80q: pass a statement's whole hash, as the plan prints it", hash)
		}
	}
	for _, key := range f.Keys { // a pipe could sign only once, and has no journal
		if err := checkRegular(key); err != nil {
			return fmt.Errorf("--key: %w", err)
		}
	}
	return nil
}

func (f *applyFlags) applyFolder(ctx context.Context, s *cli.Streams, dir string) error {
	lastDay, err := admin.LastDay(f.Cluster.Now(), f.Expires)
	if err := errors.Join(err, f.checkFlags()); err != nil {
		return usageError(admin.CodeInvalid, err)
	}
	folder, err := readFolder(s, dir)
	if err != nil {
		return err
	}
	f.options.Sign = f.Signs() && !f.DryRun
	f.options.DryRun = f.DryRun
	outcomes, err := f.NewSession().Apply(ctx, folder.documents, f.options)
	if err != nil {
		return err
	}

	report := &applyReport{Expires: lastDay.Format(time.DateOnly), counts: map[admin.State]int{}}
	for i, outcome := range outcomes {
		report.add(folder.paths[i], folder.documents[i].Policy, outcome)
	}
	unreviewed := admin.CheckReviewed(f.options.Only, outcomes)
	if unreviewed != nil {
		report.Exit = cli.ExitFailed
	}
	if err := s.Print(report, func(w io.Writer) { f.writeReport(w, report) }); err != nil {
		return err
	}
	if unreviewed != nil || report.Exit == cli.ExitDone {
		return unreviewed
	}
	return cli.Ended(report.Exit)
}

// applyReport is the output of 'claviger policy apply'.
type applyReport struct {
	Expires  string       `json:"expires"` // the --expires that gives the same hashes on another day
	Exit     int          `json:"exit"`
	Policies []fileReport `json:"policies"`

	counts map[admin.State]int
}

type fileReport struct {
	File   string      `json:"file"`
	Name   string      `json:"name"`
	State  admin.State `json:"state"`
	Reason string      `json:"reason,omitempty"`
	Error  string      `json:"error,omitempty"`

	*admin.Plan // nil after an error
}

func (r *applyReport) add(path, name string, outcome admin.Outcome) {
	file := fileReport{File: path, Name: name, Plan: outcome.Plan}
	if outcome.Err != nil {
		file.State = stateFailed
		file.Reason = admin.Code(outcome.Err)
		file.Error = outcome.Err.Error()
		r.Exit = cli.ExitFailed
	} else {
		file.State = outcome.Plan.State
		if !file.IsDone() || file.Unconfirmed || len(file.Warnings.Only(gate.WarnUnconfirmed)) > 0 {
			r.Exit = cmp.Or(r.Exit, cli.ExitPending)
		}
	}
	r.Policies = append(r.Policies, file)
	r.counts[file.State]++
}

func (f *applyFlags) writeReport(w io.Writer, r *applyReport) {
	for _, file := range r.Policies {
		if file.State != admin.Unchanged || len(file.Warnings) > 0 {
			f.writeFile(w, file)
			fmt.Fprintln(w)
		}
	}
	if r.counts[admin.Planned] > 0 && !f.options.Sign {
		how := "with --key"
		if f.DryRun {
			how += " and without --dry-run"
		}
		fmt.Fprintf(w, "Nothing was signed. To sign, repeat the command %s.\n", how)
		fmt.Fprintf(w, "To sign only what you have reviewed, add --expires %s, and --proposal with each statement's hash.\n", r.Expires)
	}
	if r.counts[admin.Waiting] > 0 {
		fmt.Fprintln(w, "Approvers who have not signed yet run the same command with their --key.")
	}

	var parts []string
	for _, state := range []admin.State{admin.Unchanged, admin.Applied, admin.Waiting, admin.Planned, stateFailed} {
		if n := r.counts[state]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, state))
		}
	}
	noun := "policies"
	if len(r.Policies) == 1 {
		noun = "policy"
	}
	fmt.Fprintf(w, "%d %s: %s.\n", len(r.Policies), noun, strings.Join(parts, ", "))
}

func (f *applyFlags) writeFile(w io.Writer, file fileReport) {
	table := cli.Rows{W: w}
	table.Add("file", "%s", file.File)
	if file.State == stateFailed {
		table.Add("policy", "%s", file.Name)
		approval.WriteIndented(table, "FAILED", strings.Split(file.Error, "\n"))
		return
	}
	approval.WritePlan(w, file.Plan)
	table.List("warning", file.Warnings.TextsBeyond(file.Says))
	if file.State == admin.Waiting {
		table.Add("state", "waiting for %s", cli.Count(file.Missing, "more approval"))
	} else {
		table.Add("state", "%s", file.State)
	}
	if file.Unconfirmed {
		fmt.Fprintln(w, approval.ConfirmationAdvice(file.Plan, connect.ApproverOfDev(&f.Cluster, file.Name), f.Cluster.SameCluster()))
	}
}
