package operate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusteradmin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/exceptions"
	"github.com/claviger/claviger/cmd/claviger/internal/nodesetup"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// checkMachine refuses a machine that the lists lack, and one that would become a node on overdue firmware.
func (a *applier) checkMachine(m *machine) error {
	if err := a.checkListed(m); err != nil {
		return err
	}
	// A function host gets nothing that leads to the root secrets, and its policy may accept its firmware.
	isMember := m.isServing() && slices.ContainsFunc(a.Members, func(member api.Member) bool { return member.PlatformID == m.MachineID })
	if m.Functions || isMember || nodesetup.ReturnsToItsSlot(a.Members, m.Name, m.MachineID) {
		return nil
	}
	return a.checkFirmware(m)
}

func (a *applier) checkFirmware(m *machine) error {
	return exceptions.WithLine(m.Firmware.Check(a.spec.Exceptions.Exceptions().Nodes))
}

func (p *plan) exceptionsChange() clusteradmin.ExceptionsChange {
	return clusteradmin.ExceptionsChange{Cluster: p.connectFlags(), File: p.path(clusterspec.File), Section: p.spec.Exceptions, Keys: p.operatorKeys}
}

// readExceptions sets p.exceptions. The status has them, unless the cluster had no leader at that moment.
func (p *plan) readExceptions(ctx context.Context) error {
	if p.view.Exceptions != nil {
		p.exceptions = p.view.Exceptions.InForce
		return nil
	}
	if p.view.Level < state.LevelExceptions {
		return nil
	}
	return p.connectFlags().WithAnyMember(ctx, func(ctx context.Context, v *connect.View) (err error) {
		v.Now = v.FromLeader(ctx)
		p.exceptions, err = clusterstatus.ExceptionsInForce(ctx, v)
		return err
	})
}

// planExceptions plans the statement that gives the cluster the exceptions of cluster.yaml, if its checks have begun.
func (p *plan) planExceptions(ctx context.Context) error {
	if err := p.readExceptions(ctx); err != nil {
		return err
	}
	if err := p.spec.Exceptions.CheckMentions(p.exceptions); err != nil {
		return &cli.UsageError{Err: err}
	}
	if p.exceptions == nil || p.exceptions.Equal(p.spec.Exceptions.Exceptions()) {
		return nil
	}
	says, err := p.describeExceptions(ctx)
	if err != nil {
		return err
	}
	p.addStep(func(ctx context.Context) error { return p.signStatement(ctx, p.exceptionsChange().Draft) }, "sign new exceptions\n%s", says)
	return nil
}

func (p *plan) describeExceptions(ctx context.Context) (says string, err error) {
	err = p.connectFlags().WithAnyMember(ctx, func(ctx context.Context, v *connect.View) error {
		v.Now = v.FromLeader(ctx)
		d, err := p.exceptionsChange().Draft(ctx, v)
		says = strings.Join(d.Says, "\n")
		p.returns = append(p.returns, d.Returns...)
		return err
	})
	return says, err
}

// planEndOfUpgrade plans the statement with which the checks of an upgraded cluster begin. It must be the last step, because it
// needs the feature level of the new nodes. It fails before any node is replaced, if that statement could not be signed.
func (p *plan) planEndOfUpgrade(ctx context.Context) error {
	needsNewImage := func(m *machine) bool { return m.isServing() && m.checkConstraints(p.policy) != nil }
	isUpgrading := membersKnowChecks(p.view) || slices.ContainsFunc(p.nodes, needsNewImage)
	if p.exceptions != nil || !isUpgrading {
		return nil
	}
	if err := p.checkReadyForChecks(); err != nil {
		return err
	}
	says, err := p.describeExceptions(ctx)
	if err != nil {
		return err
	}
	// Without restarts in this plan, the step would do nothing, and every later round would plan it again.
	if membersKnowChecks(p.view) || p.replacesNodes {
		p.addStep(p.endUpgrade, "sign the exceptions, which ends the upgrade\n%s", says)
	}
	return nil
}

func (p *plan) checkReadyForChecks() error {
	var late error
	for _, m := range p.nodes {
		if m.problem != nil {
			continue
		}
		if err := p.checkFirmware(m); err != nil {
			late = errors.Join(late, fmt.Errorf("%s: %w", m, err))
		}
	}
	if p.spec.Exceptions == nil {
		missing := fmt.Errorf("the upgrade ends with two new checks, and cannot go on until %s has the section exceptions.\n%s\n"+
			"If you need no exception, write 'exceptions: {}'", p.path(clusterspec.File), exceptions.WhatTheChecksNeed)
		return &cli.UsageError{Err: errors.Join(missing, late)}
	}
	if late != nil {
		return cli.Usagef("the upgrade cannot go on, because a node could not restart after it:\n%w", late)
	}
	return nil
}

// membersKnowChecks reports whether the cluster has the feature level of the checks, or is about to raise it.
func membersKnowChecks(view *clusterstatus.View) bool {
	isOld := func(m api.Member) bool { return m.Level < state.LevelExceptions }
	return view.Level >= state.LevelExceptions || !slices.ContainsFunc(view.Members, isOld)
}

func (p *plan) endUpgrade(ctx context.Context) error {
	err := p.pollUntilTimeout(ctx, func() error {
		if err := p.refreshView(ctx); err != nil {
			return err
		}
		if membersKnowChecks(p.view) && p.view.Level < state.LevelExceptions {
			return errors.New("the cluster has not raised its feature level yet")
		}
		return nil
	})
	if err != nil || !membersKnowChecks(p.view) { // a rollback, or a node is left for the next round
		return err
	}
	return p.signStatement(ctx, p.exceptionsChange().Draft)
}

// minObservation is how long the nodes must have seen no workload that needs a date, before apply advises to remove it.
const minObservation = 7 * 24 * time.Hour

// adviseOnFirmware names the nodes whose firmware has become overdue, and the dates that no machine seems to need any more.
func (p *plan) adviseOnFirmware() {
	var needed []exceptions.Date
	for _, m := range p.nodes {
		if m.problem != nil || !m.Firmware.Overdue {
			continue
		}
		needed = append(needed, exceptions.OfNode(m.Firmware))
		if err := p.checkFirmware(m); err != nil {
			p.Streams.Notice(fmt.Sprintf("warning: %s can restart only on its present machine, because %v", m, err))
		}
	}
	report := p.view.Exceptions
	if report == nil || report.InForce == nil || report.Incomplete {
		return
	}
	for _, f := range report.Firmware {
		if f.Role != api.RoleNode { // this run has seen the nodes itself
			needed = append(needed, clusterstatus.NeededDate(f))
		}
	}
	for _, date := range exceptions.DatesIn(report.InForce) {
		const advice = "Remove %s from %s, and apply again, so that strangers cannot use such firmware either"
		switch {
		case slices.ContainsFunc(needed, date.Accepts):
		case date.Role == exceptions.Nodes:
			p.Streams.Notice(fmt.Sprintf("no node needs its exception any more. "+advice, date.Key(), clusterspec.File))
		case p.now.Sub(report.Since) >= minObservation:
			p.Streams.Notice(fmt.Sprintf("no workload that a policy has admitted since %s needs its exception. "+advice,
				report.Since.Format(time.DateOnly), date.Key(), clusterspec.File))
			if report.Others > 0 {
				p.Streams.Notice("but check first: " + clusterstatus.DescribeOthers(report))
			}
		}
	}
}

// checkExceptionsOfGenesis refuses exceptions that a new cluster cannot use.
func (a *applier) checkExceptionsOfGenesis() error {
	section := a.spec.Exceptions
	err := section.CheckDates(a.now)
	if err == nil && section != nil && len(section.Constraints) > 0 {
		err = section.Constraints[0].Constraint.Errorf("a new cluster has no policy yet, so add this line after the bootstrap")
	}
	if err != nil {
		return cli.Usagef("%s: %w", a.path(clusterspec.File), err)
	}
	return nil
}
