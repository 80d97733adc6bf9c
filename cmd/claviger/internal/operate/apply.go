package operate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
)

// applier is one run of 'cluster apply'.
type applier struct {
	desired
	operatorKeys            []string
	dryRun, yes, newJoinKey bool
	hookTimeout             time.Duration

	lease  *lease
	result applyResult
}

type applyResult struct {
	State     string   `json:"state"` // planned, approvals or applied
	ClusterID api.ID   `json:"cluster_id,omitzero"`
	Plan      []string `json:"plan"`
	Snapshot  string   `json:"snapshot,omitempty"`
}

// errSignatures ends a run that needs other operators. It is not a failure.
var errSignatures = errors.New("more signatures are needed")

// maxRounds bounds how often one run plans. A later round finds what an earlier one could not see, such as the settings of a node
// whose old image had no management API.
const maxRounds = 4

const defaultHookTimeout = 30 * time.Minute

func applyCommand(s *cli.Streams) *cobra.Command {
	var a applier
	cmd := &cobra.Command{
		Use: "apply DIR", Short: "Make a cluster match its cluster.yaml",
		Long: `Compares DIR/cluster.yaml with the machines and the cluster, prints a plan, and carries it out when you type "yes". It bootstraps the
cluster, adds and removes nodes, delivers keys and settings, and rolls out a new image. You can repeat it at any time, also after an error.

Machines restart one at a time, and a node only while the others keep the quorum. The hooks in cluster.yaml do that through your provider.
Without a hook, the command asks you to restart the machine, and waits.

Some steps need the operators' signatures. The command signs with --key, keeps the signatures in DIR/pending, and stops with exit code 0
if more are needed. The next operator runs it with the same folder. With --json, "state" is then "approvals" instead of "applied".

For a folder of an earlier software release, the first run writes cluster.yaml.`,
		Example: "  claviger cluster apply production --dry-run\n  claviger cluster apply production --key alice.key",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := a.load(args[0]); err != nil {
				return err
			}
			if a.newJoinKey && a.spec.Moves == 0 {
				return cli.Usagef("--new-join-key needs moves above 0 in %s", clusterspec.File)
			}
			a.lease, a.result.Plan = newLease(&a.site), []string{}
			defer a.lease.release(cmd.Context())
			err := a.run(cmd.Context())
			if errors.Is(err, errSignatures) {
				return a.print("approvals", "Waiting for signatures. The next operator runs, with this folder:\n\n  claviger cluster apply %s --key KEY", remedy.Path(a.Dir))
			}
			return err
		},
	}
	a.register(s, cmd)
	flags := cmd.Flags()
	flags.StringArrayVar(&a.operatorKeys, "key", nil, "`file` with an operator's secret key, for steps that need signatures; may be repeated")
	flags.BoolVar(&a.dryRun, "dry-run", false, "print the plan, and change nothing")
	flags.BoolVar(&a.yes, "yes", false, "apply the plan and sign its statements without asking")
	flags.BoolVar(&a.newJoinKey, "new-join-key", false, "replace the join key")
	flags.BoolVar(&a.TakeOver, "take-over", false, "take over a machine that has no data and was configured with another management key")
	flags.DurationVar(&a.hookTimeout, "hook-timeout", defaultHookTimeout, "interrupt a hook after this long")
	return cmd
}

func (a *applier) print(state, format string, values ...any) error {
	a.result.State = state
	return a.Streams.Print(a.result, func(w io.Writer) { fmt.Fprintf(w, format+"\n", values...) })
}

// say reports progress. With --json it is left out, unless the operator must read it to answer a question.
func (a *applier) say(format string, values ...any) {
	text := cli.Plain(fmt.Sprintf(format, values...))
	if !a.Streams.JSON {
		fmt.Fprintln(a.Streams.Out, text)
	} else if !a.yes && !a.dryRun {
		fmt.Fprintln(a.Streams.Err, text)
	}
}

func (a *applier) confirm(ctx context.Context, action string) error {
	if a.yes || cluster.AskForYes(ctx, a.Streams, "Type yes to "+action) {
		return nil
	}
	return errors.New(`stopped, because the answer was not "yes". In a script, use --yes`)
}

func (a *applier) show(steps []step) {
	for i, s := range steps {
		if i == 0 {
			a.say("Plan:")
		}
		a.say("  %d. %s", i+1, strings.ReplaceAll(s.text, "\n", "\n       "))
		a.result.Plan = append(a.result.Plan, s.text)
	}
}

func (a *applier) run(ctx context.Context) error {
	isNew := !a.has(manageapi.ClusterFile)
	if isNew {
		if err := a.bootstrap(ctx); err != nil || a.dryRun {
			return err
		}
	}
	for round := range maxRounds {
		p, err := a.survey(ctx, round == 0)
		if err != nil {
			return err
		}
		a.show(p.steps)
		problems := problemsOf(p.machines)
		if problems == nil && len(p.steps) == 0 {
			problems = p.awaitVoters(ctx)
		}
		a.result.ClusterID = p.view.ClusterID
		if a.dryRun {
			return errors.Join(a.print("planned", "Dry run: %d steps are planned, and nothing was changed.", len(p.steps)), problems)
		}
		if len(p.steps) == 0 {
			return a.finish(ctx, p, problems)
		}
		if problems != nil {
			a.Streams.Notice(problems.Error())
		}
		if !isNew || round > 0 { // the operators have just confirmed the bootstrap
			if err := a.confirm(ctx, "apply this plan"); err != nil {
				return err
			}
		}
		if err := a.execute(ctx, p); err != nil {
			return err
		}
	}
	return errors.New("the machines keep changing, or do not keep their files. Read 'claviger cluster logs', and repeat this command")
}

func (a *applier) execute(ctx context.Context, p *plan) error {
	if _, err := a.lease.take(ctx); err != nil {
		return err
	}
	if err := a.writeFolder(p.view); err != nil {
		return err
	}
	for i, s := range p.steps {
		title, _, _ := strings.Cut(s.text, "\n")
		a.say("[%d/%d] %s", i+1, len(p.steps), title)
		if err := s.run(ctx); err != nil {
			return fmt.Errorf("%s: %w\nNo later step has run. Correct the cause, and repeat this command", title, err)
		}
	}
	return nil
}

// finish takes a snapshot for each epoch, set of operators and node policy. The file's name says which, so no other record is needed.
func (a *applier) finish(ctx context.Context, p *plan, problems error) error {
	if err := a.writeFolder(p.view); err != nil {
		return err
	}
	if name := automaticSnapshot(p.view); !a.has(name) {
		switch taken, err := a.takeSnapshot(ctx, a.path(name)); {
		case errors.Is(err, errNoRoots):
			a.Streams.Notice(err.Error())
		case err != nil && problems != nil:
			return fmt.Errorf("%w\nThe snapshot has failed too", problems)
		case err != nil:
			return err
		default:
			a.result.Snapshot = a.path(name)
			a.say("Wrote the snapshot %s. Keep a copy elsewhere.\nSHA-256 %s", a.result.Snapshot, taken.SHA256)
		}
	}
	if problems != nil {
		return problems
	}
	if a.spec.Moves > 0 && (p.view.Moves.Left == 0 || keyID(a.joinKey(p.view.Moves.Key)) != p.view.Moves.Key) {
		a.Streams.Notice("this folder has no usable join key, so a node on another machine may need signatures. Make one with --new-join-key")
	}
	return a.print("applied", "Cluster %s matches %s, and %d nodes vote.", p.view.ClusterID, clusterspec.File, len(p.nodes))
}

// bootstrap returns nil when the first node has made the cluster, and its files are in the folder.
func (a *applier) bootstrap(ctx context.Context) error {
	genesis := a.spec.Genesis
	if genesis == nil {
		return cli.Usagef("%s is missing, and %s has no genesis section for a new cluster", a.path(manageapi.ClusterFile), clusterspec.File)
	}
	if err := a.checkGenesis(); err != nil {
		return err
	}
	nodes, err := a.inspectAll(ctx, a.spec.KeyNodes(), manageapi.Admin)
	for _, m := range nodes {
		if m.serves() {
			m.problem = fmt.Errorf("it already serves a cluster. Get %s from the operator who has bootstrapped it", manageapi.ClusterFile)
		} else if m.problem == nil {
			m.problem = m.runs(genesis.NodePolicy)
		}
	}
	if err := errors.Join(err, problemsOf(nodes)); err != nil {
		return err
	}
	a.show([]step{{text: fmt.Sprintf("bootstrap the cluster %q on %s, with %s, and then start the other machines", genesis.Name, nodes[0], cli.Count(int(genesis.Operators.Threshold), "signature"))}})
	if a.dryRun {
		return a.print("planned", "Dry run: nothing was changed.")
	}
	if err := a.writeFolder(nil); err != nil {
		return err
	}
	waits, err := a.Bootstrap(ctx, nodes[0].key, a.operatorKeys, a.yes)
	if err != nil || !waits {
		return err
	}
	// The next operator may have a management key of their own.
	if err := a.deliverTo(ctx, nodes[0].Machine, genesis.NodePolicy, api.ID{}); err != nil {
		return err
	}
	return errSignatures
}
