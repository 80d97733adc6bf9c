package guestimage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusteradmin"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/govern"
)

// preparePolicy creates the policy if it is missing, and checks that it will give the guest all that it needs.
func (p *publisher) preparePolicy(ctx context.Context) error {
	first, err := p.firstDocument()
	if err != nil {
		return &cli.UsageError{Err: err}
	}
	state, err := p.session.PlanPublish(ctx, p.policy)
	if admin.Code(err) == admin.CodeNotFound {
		if err := p.createPolicy(ctx, first); err != nil {
			return err
		}
		state, err = p.session.PlanPublish(ctx, p.policy)
	}
	if err != nil {
		return err
	}
	if _, isApprover := state.InForce.Approvers.Find(p.signer.Wire); !isApprover {
		return fmt.Errorf("%s is not an approver of %s, so it cannot allow an image.\nUse an approver's --key, or 'claviger guest build', which prints the approvers' commands", p.key, p.policy)
	}
	for _, name := range first.Certificates.Names() {
		if !slices.Contains(state.InForce.Certificates.Names(), name) {
			return cli.Usagef("%s exists, and its certificates lack the name %s. --dns applies only to a new policy.\n"+
				"Add the name to the output of 'claviger policy show %[1]s --document', and submit that with 'claviger policy propose'", p.policy, name)
		}
	}
	stored, err := p.listStoredSecrets(ctx, state.Policy)
	if err != nil {
		return err
	}
	return p.checkSecrets(stored)
}

// firstDocument returns the document with which the policy is created if it is missing.
func (p *publisher) firstDocument() (*govern.Document, error) {
	d := &govern.Document{Policy: p.policy, Approvers: govern.Approvers{Threshold: 1, Keys: []string{p.signer.String()}}}
	if len(p.dns) > 0 {
		d.Certificates = &govern.Certificates{DNS: p.dns}
	}
	return d.Normal()
}

func (p *publisher) createPolicy(ctx context.Context, d *govern.Document) error {
	needsCertificate := slices.ContainsFunc(p.application().Services, func(s container.Service) bool { return s.TLS != nil })
	if needsCertificate && d.Certificates == nil {
		return cli.Usagef("the cluster has no policy %s, and a new one needs --dns, because a service has x-claviger.tls.\n"+
			"Check the policy's name, or add the name for its certificate, as in --dns notes.acme.example", p.policy)
	}
	if err := p.checkSecrets(nil); err != nil {
		return err
	}
	team, _, _ := govern.SplitName(p.policy)
	grant := clusteradmin.TeamGrant{
		Team:         team,
		Member:       p.signer,
		DNS:          d.Certificates.Names(),
		Cluster:      p.cluster,
		OperatorKeys: p.operatorKeys,
		Confirm:      func(says []string) error { return p.confirm(ctx, "As an operator", says) },
	}
	if err := grant.Ensure(ctx); err != nil {
		return err
	}
	plan, err := p.session.Plan(ctx, admin.Create(d, admin.Undeclared))
	if err != nil {
		return err
	}
	plan.Says = append(plan.Says, "it has its own keys, so its guests cannot open the data disk of another policy")
	_, err = p.approve(ctx, "Create the policy "+p.policy, plan)
	return err
}

// approve shows a plan and signs it, unless that has been done.
func (p *publisher) approve(ctx context.Context, title string, plan *admin.Plan) (*admin.Plan, error) {
	if plan.IsDone() || plan.IsSignedBy(p.signer) {
		p.s.Notice(title + ": this has been signed already.")
		return plan, nil
	}
	says := slices.Clone(plan.Says)
	for _, text := range plan.Warnings.TextsBeyond(plan.Says) {
		says = append(says, "WARNING: "+text)
	}
	for _, ending := range plan.Ends {
		says = slices.Concat(says, []string{"this ENDS the following proposal"}, ending.Describe())
	}
	if err := p.confirm(ctx, title+", with statement "+plan.Statement, says); err != nil {
		return nil, err
	}
	return p.session.Approve(ctx, plan)
}

// allowImage measures the built image, and allows it on all its platforms with one statement.
func (p *publisher) allowImage(ctx context.Context, target *deployment, platforms []platform) error {
	image, err := p.measureImage(target, platforms)
	if err != nil {
		return err
	}
	p.result = publishResult{Image: image.Image, Policy: image.Policy, contents: image.contents}
	var builds []govern.Alternative
	for _, platform := range image.Platforms {
		build, err := p.entryFor(platform)
		if err != nil {
			return err
		}
		build.Name = p.name
		builds = append(builds, build)
		p.result.Constraints = append(p.result.Constraints, platform.Measurements.ForMachine())
	}

	plan, err := p.session.PlanPublish(ctx, target.policyID(), builds...)
	if admin.Code(err) == admin.CodeOutdated { // the next run must build again, because Debian may have fixed the revoked image
		return errors.Join(err, os.Remove(filepath.Join(p.out, unfinishedFile)))
	}
	if err != nil {
		return err
	}
	plan, err = p.approve(ctx, "Allow the image in "+p.policy, plan)
	if err != nil {
		return err
	}
	if !plan.IsDone() {
		p.result.Waiting = append(p.result.Waiting, waitingStep{
			Says:    fmt.Sprintf("The image needs %s. Each approver checks its measurements with 'claviger guest build', and signs", cli.Count(plan.Missing, "more approval")),
			Command: fmt.Sprintf("claviger policy approve %s --proposal %s%s --key KEY", plan.Reference, plan.Statement, p.cluster.SameCluster()),
		})
	}
	p.result.Name = admin.NameOfImage(cmp.Or(plan.Document, plan.InForce), builds)
	for _, build := range revocableBuilds(plan.InForce, builds, p.result.Name) {
		p.result.Revoke = append(p.result.Revoke, "claviger policy revoke "+p.policy+" "+build+target.commandFlags)
	}
	return nil
}

// revocableBuilds returns the arguments by which 'policy revoke' removes each other build of a document, but never the published image.
func revocableBuilds(d *govern.Document, published []govern.Alternative, name string) (arguments []string) {
	var covered []govern.Alternative
	for _, entry := range admin.OtherBuilds(d, published) {
		argument := buildmatch.Label(entry)
		if argument == name {
			argument = buildmatch.ID(entry)
		}
		switch {
		case !buildmatch.IdentifiesBuild(entry) || buildmatch.HasBuildOf(entry, covered):
			continue
		case buildmatch.HasBuildOf(entry, published): // the same image on a former machine
			argument = buildmatch.ID(entry) + " --entry-only"
		default:
			covered = append(covered, entry)
		}
		if !slices.Contains(arguments, argument) {
			arguments = append(arguments, argument)
		}
	}
	return arguments
}

func (d *deployment) policyID() string { return strings.TrimPrefix(d.constraint, "POLICY:") }

// entryFor returns the policy entry for the image on one platform.
func (p *publisher) entryFor(platform measuredPlatform) (govern.Alternative, error) {
	measured := platform.Measurements
	build, warnings, err := admin.ParseBuild("the image", measured.ForMachine())
	if err != nil {
		return build, err
	}
	if measured.Warning != "" {
		warnings = append(warnings, measured.Warning)
	}
	for _, warning := range warnings {
		p.warn(warning)
	}
	return build, nil
}
