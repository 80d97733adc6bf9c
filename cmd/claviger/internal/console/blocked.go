package console

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/api"
)

const (
	blockedInterval = 15 * time.Second
	maxBlockedShown = 10 // workloads for each policy and cause
)

// followBlocked periodically looks for workloads that are refused a key version. It pauses while no page is open.
func (r *consoleReader) followBlocked(ctx context.Context) {
	denied := map[api.ID]uint64{}
	for {
		var all []finding
		for _, team := range r.teams {
			found, err := readAcrossRestore(func() ([]finding, error) { return r.readBlocked(ctx, team, denied) })
			all = append(all, found...)
			if err != nil {
				all = append(all, finding{
					Grade: gradeHarms,
					What:  "This page cannot tell whether workloads of the team " + team + " are refused their keys.",
					Why:   err.Error(),
				})
			}
		}
		r.updateObserved(func(s *observations) { s.blocked = all })
		_ = pause.For(ctx, blockedInterval) // the select below handles the end of ctx
		select {
		case <-ctx.Done():
			return
		case <-r.watched:
		}
	}
}

// If a policy denies access, readBlocked stores the policy's revision (its number of accepted statements) in denied, and does
// not ask again until the revision changes. That keeps the console from filling the nodes' logs with refusals.
func (r *consoleReader) readBlocked(ctx context.Context, team string, denied map[api.ID]uint64) (all []finding, _ error) {
	policies, err := r.List(ctx, team)
	if err != nil {
		return nil, err
	}
	statement, signature, err := r.Session(ctx, team)
	if err != nil {
		return nil, err
	}
	err = r.Cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		all = nil
		for _, listed := range policies {
			if revision, ok := denied[listed.ID]; ok && revision == listed.Accepted {
				continue
			}
			usage, err := v.Client.Usage(ctx, api.UsageRequest{Policy: listed.ID, Statement: statement, Signature: signature})
			if isNoApprover(err) {
				denied[listed.ID] = listed.Accepted
			} else if err != nil {
				return err
			}
			if !slices.ContainsFunc(usage.Holders, func(h api.PolicyHolder) bool { return h.Kind == api.HolderAsked }) {
				continue
			}
			p, err := v.Client.Policy(ctx, listed.ID.String())
			if err != nil {
				return err
			}
			all = append(all, blockedFindings(&p, usage.Holders)...)
		}
		return nil
	})
	return all, err
}

// blockedFindings groups the refused workloads of a policy by their remedy. In the policy's inventory, they are the entries
// (holders) of the kind HolderAsked.
func blockedFindings(p *api.Policy, holders []api.PolicyHolder) (all []finding) {
	const dismiss = "If a workload no longer needs the version, dismiss its report with 'claviger key moved'. Otherwise run:"
	disabled := finding{
		Grade:   gradeStops,
		What:    "Workloads of the policy " + p.Name + " need a key version that is disabled.",
		Do:      dismiss,
		Command: "claviger key enable " + p.Name + " --key YOUR_KEY",
	}
	lost := finding{
		Grade:   gradeStops,
		What:    "Workloads of the policy " + p.Name + " cannot get the key that their data needs.",
		Do:      dismiss,
		Command: "claviger repair " + p.Name + " --key YOUR_KEY",
	}
	for _, h := range holders {
		if h.Kind != api.HolderAsked || h.Build == nil || h.Counter <= p.Retired { // not a refused workload, or its key version is retired
			continue
		}
		who := fmt.Sprintf("%s:%s, %s, last refused at %s; ", h.Kind, h.Name, clusterstatus.BuildText(*h.Build), h.Time.Format(time.RFC3339))
		if h.Wanted != nil {
			lost.For = append(lost.For, who+admin.WantedText(h.Wanted))
		} else if h.Counter <= p.Disabled { // the record of the refusal remains after 'key enable'
			disabled.For = append(disabled.For, fmt.Sprintf("%sit needs version %d", who, h.Counter))
		}
	}
	for _, f := range []finding{disabled, lost} {
		if len(f.For) > maxBlockedShown {
			f.For = append(f.For[:maxBlockedShown], "more, which the Policies view lists")
		}
		if len(f.For) > 0 {
			all = append(all, f)
		}
	}
	return all
}
