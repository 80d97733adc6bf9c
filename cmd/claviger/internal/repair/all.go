package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// policyRepair is one policy's part of 'claviger repair --all'.
type policyRepair struct {
	command // a copy, so that no state of one policy reaches another

	history    *history.History
	steps      []history.Step
	inJournals bool  // otherwise only the cluster lists the policy
	leftOut    bool  // none of the keys approves the policy, or it needs no repair
	err        error // what has stopped its repair
}

func (c *command) checkFlagsOfAll(hasPolicy bool) error {
	switch {
	case hasPolicy:
		return cli.Usagef("--all and a POLICY exclude each other: leave one out")
	case len(c.keys) == 0:
		return cli.Usagef("--all needs --key, because it repairs the policies that this key approves. Add --dry-run to sign nothing")
	case len(c.moves) > 0 || len(c.withoutJournals) > 0 || c.handoverUnsafe:
		return cli.Usagef("--move, --without-journal and --handover-unsafe are decisions about one policy: name it in place of --all")
	}
	return nil
}

// repairAll runs one round for all policies that the keys approve. It shows every plan before it signs anything. Policies
// succeed or fail separately.
func (c *command) repairAll(ctx context.Context) error {
	repairs, err := c.listRepairs(ctx)
	if err != nil {
		return err
	}
	signers := c.readPublicKeys()
	advanceEach(repairs, func(r *policyRepair) error { return r.prepare(ctx, signers) })
	if c.shouldSign() {
		c.recordSkips()
		if err := c.signAll(ctx, repairs); err != nil {
			return err
		}
		advanceEach(repairs, func(r *policyRepair) error { return r.submitSteps(ctx, r.steps) })
	}
	advanceEach(repairs, func(r *policyRepair) error { return r.finalErr })

	result := c.summarize(repairs)
	if err := c.s.Print(result, result.write); err != nil {
		return err
	}
	return result.verdict()
}

// advanceEach runs one phase for the repairs that have not stopped. After a timeout, the others do not each wait for their own.
func advanceEach(repairs []*policyRepair, phase func(*policyRepair) error) {
	var interrupted error
	for _, r := range repairs {
		if r.leftOut || r.err != nil {
			continue
		}
		if interrupted != nil {
			r.err = interrupted
			continue
		}
		r.err = phase(r)
		if errors.Is(r.err, context.DeadlineExceeded) || errors.Is(r.err, context.Canceled) {
			interrupted = fmt.Errorf("it was not tried, because the cluster did not answer for %s", r.report.Name)
		}
	}
}

// listRepairs returns the journals' policies, by name. It adds the other policies of their teams, because a journal lacks a policy
// that somebody else has created and that never changed.
func (c *command) listRepairs(ctx context.Context) (repairs []*policyRepair, _ error) {
	inJournals := history.Names(c.entries)
	names := maps.Clone(inJournals)
	teams := map[string]bool{}
	for _, name := range inJournals {
		team, _, _ := govern.SplitName(name)
		teams[team] = true
	}
	for _, team := range slices.Sorted(maps.Keys(teams)) {
		listed, err := c.reader.List(ctx, team)
		if err != nil && !journal.IsRefusal(err) { // the team may be lost, or not this key's
			return nil, err
		}
		for _, p := range listed {
			names[p.ID] = p.Name
		}
	}

	for id, name := range names {
		r := &policyRepair{command: *c, inJournals: inJournals[id] != ""}
		r.report.Policy = id
		r.report.Name = name
		repairs = append(repairs, r)
	}
	slices.SortFunc(repairs, func(a, b *policyRepair) int {
		return cmp.Or(cmp.Compare(a.report.Name, b.report.Name), slices.Compare(a.report.Policy[:], b.report.Policy[:]))
	})
	return repairs, nil
}

// readPublicKeys returns the public part of each --key in SSH wire format. An element is nil if only a signature would reveal it.
func (c *command) readPublicKeys() (wires [][]byte) {
	for _, name := range c.keys {
		wire := c.publicKeyIn(name)
		if wire == nil {
			wire = c.publicKeyIn(name + ".pub")
		}
		wires = append(wires, wire)
	}
	return wires
}

// prepare plans and shows the policy's repair, or leaves the policy out.
func (r *policyRepair) prepare(ctx context.Context, signers [][]byte) (err error) {
	if err := r.cluster.WithCompliantMember(ctx, r.readHistory); err != nil {
		return err
	}
	if !mayApprove(signers, r.history.Plan(r.options)) {
		r.leftOut = true
		return r.checkDamage(r.history.Damage) // a damaged entry may have made the key an approver
	}
	if !r.inJournals {
		return r.checkWithoutJournal(ctx)
	}
	r.steps, err = r.planPolicy(ctx, r.history)
	if err != nil {
		return err
	}
	return r.checkUnopenedStores()
}

// checkUnopenedStores refuses a confirmation that may close stores, because its warning is easily missed among many policies.
func (r *policyRepair) checkUnopenedStores() error {
	if r.report.UnopenedStores == 0 || !slices.ContainsFunc(r.report.Steps, isConfirmation) {
		return nil
	}
	return fmt.Errorf("it was not confirmed, because %s.\nIf all its workloads have started, read the warning above, and confirm this policy alone:\n  %s",
		r.report.unopened.Summary(), r.aloneCommand("--confirm"))
}

func (r *policyRepair) readHistory(ctx context.Context, v *connect.View) error {
	p, err := admin.Find(ctx, v, r.report.Policy.String())
	if err != nil {
		return err
	}
	r.history, err = history.New(&r.clusterState, r.report.Policy, p, r.entries)
	if err != nil {
		return err
	}
	return r.checkNameTaken(ctx, v, r.history)
}

// mayApprove reports whether one of the keys is an approver before, during or after a plan. An unknown key may be one.
func mayApprove(signers [][]byte, p *history.Plan) bool {
	documents := []*govern.Document{p.Document}
	for _, step := range p.Steps {
		if step.Kind != govern.Create {
			documents = append(documents, step.Before)
		}
	}
	for _, d := range documents {
		for _, wire := range signers {
			if _, found := d.Approvers.Find(wire); found || wire == nil {
				return true
			}
		}
	}
	return false
}

// checkWithoutJournal fails if a policy that no journal knows awaits a repair. The journal with its lost statements may be on
// another machine.
func (r *policyRepair) checkWithoutJournal(ctx context.Context) error {
	if err := r.cluster.WithCompliantMember(ctx, r.readProgress); err != nil {
		return err
	}
	if r.report.Unconfirmed || r.report.AwaitsAllStarted {
		return errors.New("it needs a repair, but no journal has a statement of it.\n" +
			"Let an approver begin who has signed for it, or add its creator's journal with --journal. " + adviceWithoutJournals)
	}
	r.leftOut = true
	return nil
}

// signAll signs the steps of all policies, and writes one --out file.
func (c *command) signAll(ctx context.Context, repairs []*policyRepair) error {
	forNext := []journal.Entry{journal.At(&c.clusterState, c.cluster.Now())} // the next approver's command refuses an empty file
	written := map[api.ID]bool{}
	advanceEach(repairs, func(r *policyRepair) error {
		r.keepEvidence(r.history)
		signed, err := r.signSteps(ctx, r.history, r.steps)
		hasResult := err == nil || errors.Is(err, errNoApprover)
		if !hasResult || c.out == "" {
			return err
		}
		forNext = append(forNext, r.entriesForNextApprover(signed)...)
		r.report.File = c.out
		written[r.report.Policy] = true
		return err
	})
	if c.out == "" {
		return nil
	}
	c.report.File = c.out
	return files.Replace(c.out, journal.Encode(append(forNext, c.entriesToPassOn(written)...)...))
}

// entriesToPassOn returns what earlier signers have written for the policies that this run has not signed. So one file can go
// round among the approvers of different policies.
func (c *command) entriesToPassOn(written map[api.ID]bool) (entries []journal.Entry) {
	for _, file := range c.journalFiles {
		if !slices.Contains(c.with, file.path) || !slices.ContainsFunc(file.entries, isCoverageEntry) {
			continue
		}
		for _, e := range file.entries {
			if !e.Policy.IsZero() && !written[e.Policy] {
				entries = append(entries, e)
			}
		}
	}
	return entries
}
