package console

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/gorilla/mux"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/secretadmin"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// policyView is one policy on the page. Each field that ends in Problem says why the field before it is missing.
type policyView struct {
	Policy  *admin.Life             `json:"policy"` // nil if the cluster has none with the id
	Revoked []admin.ListedBuild     `json:"revoked"`
	Plans   map[string]proposalPlan `json:"plans"` // by statement

	Inventory        *admin.Inventory      `json:"inventory,omitempty"`
	InventoryProblem string                `json:"inventory_problem,omitempty"`
	Uses             []namedUse            `json:"uses"` // those of Inventory
	Secrets          *secretadmin.Overview `json:"secrets,omitempty"`
	SecretsProblem   string                `json:"secrets_problem,omitempty"`
}

// namedUse is a build that has obtained keys of one version.
type namedUse struct {
	api.PolicyUse
	namedBuild
}

// proposalPlan is what 'claviger policy approve' shows of a proposal. The console decides nothing about it.
type proposalPlan struct {
	Says    []string      `json:"says,omitempty"` // with all warnings, and the workloads that lose access
	Ends    []gate.Ending `json:"ends,omitempty"`
	Command string        `json:"command,omitempty"`
	Problem string        `json:"problem,omitempty"` // the command's error, in place of all other fields

	Gain         []namedWorkload `json:"gain,omitempty"`
	Keep         []namedWorkload `json:"keep,omitempty"`
	TrialProblem string          `json:"trial_problem,omitempty"` // why Gain and Keep are missing
}

// namedWorkload is a workload that the nodes have seen since they started.
type namedWorkload struct {
	api.PolicyWitness
	namedBuild
	ProposedName string `json:"proposed_name,omitempty"`
}

// getPolicy returns the details of the policy with an id, including the plan of each pending change.
func (r *consoleReader) getPolicy(req *http.Request) (any, error) {
	ctx := req.Context()
	id, err := api.ParseID(mux.Vars(req)["id"])
	if err != nil {
		return policyView{}, nil
	}
	life, history, err := r.readLife(ctx, id)
	if errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		return policyView{}, nil
	}
	if err != nil {
		return nil, err
	}
	reader, release, err := r.OnOneConnection(ctx)
	if err != nil {
		return nil, err
	}
	defer release()

	out := policyView{Policy: life, Revoked: revokedBuilds(history), Plans: map[string]proposalPlan{}, Uses: []namedUse{}}
	out.Inventory, err = reader.Inventory(ctx, history.Policy)
	if err != nil {
		out.InventoryProblem = cli.Plain(err.Error())
	} else {
		for _, use := range out.Inventory.Uses {
			out.Uses = append(out.Uses, namedUse{use, nameBuild(history, buildmatch.OfUsage(use.Build))})
		}
	}
	out.Secrets, err = secretadmin.OverviewOfPolicy(ctx, reader, history.Policy)
	if err != nil {
		out.SecretsProblem = cli.Plain(err.Error())
	}
	for _, open := range life.Open {
		if !open.Expired {
			out.Plans[open.Statement] = planProposal(ctx, reader, history, open.Statement)
		}
	}
	return out, nil
}

func (r *consoleReader) readLife(ctx context.Context, id api.ID) (life *admin.Life, history buildmatch.History, err error) {
	err = r.Cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		p, events, err := admin.Inspect(ctx, v, id.String())
		if err != nil {
			return err
		}
		history = buildmatch.History{Policy: &p, Events: events}
		life, err = admin.LifeOf(ctx, v, &p, events)
		return err
	})
	if err != nil {
		return nil, history, err
	}
	showFingerprints(life.Says)
	for _, e := range life.History {
		showFingerprints(e.Says)
	}
	return life, history, nil
}

func planProposal(ctx context.Context, r *admin.Reader, history buildmatch.History, hash string) proposalPlan {
	plan, err := r.Review(ctx, history.Policy.ID.String(), hash)
	if err != nil {
		return proposalPlan{Problem: cli.Plain(err.Error())}
	}
	out := proposalPlan{
		Says:    slices.Clone(plan.Says),
		Ends:    plan.Ends,
		Command: approveCommand(history.Policy.ID, hash, plan.Parsed.AcceptsMany()) + r.Cluster.SameCluster(),
	}
	if plan.NeedsBringBack() { // the page shows the warning above the command
		out.Command += " --bring-back"
	}
	for _, text := range plan.Warnings.TextsBeyond(plan.Says) {
		out.Says = append(out.Says, "WARNING: "+text)
	}
	if plan.Document == nil {
		return out
	}

	usage, err := r.Usage(ctx, history.Policy, plan.Document)
	if err != nil {
		out.TrialProblem = cli.Plain(err.Error())
		return out
	}
	withNames := func(workloads []api.PolicyWitness) (named []namedWorkload) {
		for _, w := range workloads {
			named = append(named, namedWorkload{w, nameBuild(history, buildmatch.OfUsage(w.Build)), admin.NameIn(plan.Document, w.Build)})
		}
		return named
	}
	trial := admin.TrialOf(plan.InForce, plan.Document, usage)
	out.Gain = withNames(trial.Gain)
	out.Keep = withNames(trial.Keep)
	return out
}

// approveCommand names the policy by its id, because another policy may have taken its name after a restore.
func approveCommand(policy api.ID, hash string, acceptsBackup bool) string {
	if acceptsBackup {
		return fmt.Sprintf("claviger policy registers %s --accept-all BACKUP --key YOUR_KEY", policy)
	}
	return fmt.Sprintf("claviger policy approve %s --proposal %s --key YOUR_KEY", policy, hash)
}

var sshKey = lazyregexp.New(`\S+ AAAA[\w+/=]{40,}`)

// showFingerprints replaces the SSH keys in lines by their fingerprints. The page truncates long words, and all keys of one
// type have the same beginning, so they would look identical.
func showFingerprints(lines []string) {
	for i, line := range lines {
		lines[i] = sshKey.ReplaceAllStringFunc(line, func(text string) string {
			if key, err := govern.ParseKey(text); err == nil {
				return key.Fingerprint()
			}
			return text
		})
	}
}
