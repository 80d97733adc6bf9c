package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/claviger/internal/registers"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// repairPolicy plans the chain of statements that repairs one policy, and shows it. With --key, it also signs and submits it.
func (c *command) repairPolicy(ctx context.Context, h *history.History) error {
	steps, err := c.planPolicy(ctx, h)
	if err != nil {
		return err
	}
	c.recordSkips()
	if c.shouldSign() {
		c.keepEvidence(h)
		signed, err := c.signSteps(ctx, h, steps)
		if errors.Is(err, errNoApprover) {
			return errors.Join(err, c.writeForNextApprover(signed))
		}
		if err != nil {
			return err
		}
		if err := c.writeForNextApprover(signed); err != nil {
			return err
		}
		if err := c.submitSteps(ctx, steps); err != nil {
			return err
		}
	}
	c.setNextAction(c.knowsHolders(h))
	return nil
}

// knowsHolders reports whether the holders of the policy's keys were read. A policy that does not exist has none.
func (c *command) knowsHolders(h *history.History) bool { return c.options.Usage != nil || !h.Exists }

// planPolicy shows the steps that repair one policy, and returns them if they may be signed.
func (c *command) planPolicy(ctx context.Context, h *history.History) ([]history.Step, error) {
	c.report.Policy = h.Policy.ID
	c.report.Name = h.Policy.Name
	// readClusterState can add to h.Damage. With --ignore-damaged, the damage is reported even if readClusterState fails.
	readErr := c.readClusterState(ctx, h)
	damageErr := c.checkDamage(h.Damage)
	if err := cmp.Or(readErr, damageErr); err != nil {
		return nil, err
	}

	steps, err := c.planSteps(h)
	if err != nil {
		return nil, err
	}
	if err := c.showPlan(); err != nil {
		return nil, err
	}

	if c.shouldSign() && !c.handoverUnsafe && slices.ContainsFunc(steps, history.Step.ExceedsJournal) {
		return nil, cli.Usagef("nothing was signed: repeating a lost handover would allow a revoked build or a disabled key version, or replace a key that is in use.\n" +
			"Accept that with --handover-unsafe, or give up the handover and its data with --skip")
	}
	return steps, nil
}

// planSteps returns the linked chain of statements to sign. It records them in the report, with the open questions and tasks.
func (c *command) planSteps(h *history.History) ([]history.Step, error) {
	p := c.askQuestions(h)
	c.threshold = int(p.Document.Approvers.Threshold)
	c.addSignersToSecretTasks()
	g, err := c.openGate(h)
	if err != nil {
		return nil, err
	}
	c.coverage = g.Coverage()
	c.warnOfUncountedJournals(g.Journals)
	c.report.UnreadJournals = gate.Unread(c.coverage.Approvers)
	c.report.UnreadWriters = gate.Unread(c.coverage.Writers)
	c.report.seesEverything = c.coverage.SeesEverything
	c.addTasks(append(p.Tasks, c.reportedRefusals(h.Policy, p)...)...)
	c.report.Questions = describeSteps(p.Questions)

	steps, err := c.completeChain(h.Policy, p)
	if err != nil {
		return nil, err
	}
	lastDay, _ := admin.LastDay(c.cluster.Now(), "") // the default cannot fail
	if err := h.Link(steps, c.cluster.Now(), lastDay); err != nil {
		return nil, err
	}
	steps = c.passGate(g, steps)
	c.report.warnInConfirmation()
	return steps, nil
}

// readClusterState reads how far the policy's repair has progressed. With --key, it also reads the holders of the policy's
// keys (the stores, disks and programs that need them), and checks for lost secrets.
func (c *command) readClusterState(ctx context.Context, h *history.History) error {
	if !h.Exists {
		wasLost := len(c.clusterState.Losses) > 0
		c.standing = gate.Standing{Unconfirmed: wasLost, Closed: wasLost && c.clusterState.CloseAfterLoss} // once it exists again
		c.addLostSecretTasks(h, nil)
		return nil
	}
	if err := c.cluster.WithCompliantMember(ctx, c.readProgress); err != nil {
		return err
	}
	if len(c.keys) == 0 {
		return nil
	}

	usage, err := c.reader.Usage(ctx, h.Policy, h.Plan(c.options).Document)
	switch {
	case err == nil:
		c.options.Usage = usage.Usage
	case journal.IsRefusal(err):
		// The key may be a writer's, which may list the secrets but not the holders.
	default:
		return err
	}
	err = c.findLostSecrets(ctx, h)
	if journal.IsRefusal(err) && len(h.Plan(c.options).Steps) > 0 {
		return nil // a lost step may add this key, and no confirmation can precede that step
	}
	return err
}

// findLostSecrets compares the secrets in the journals with those in the cluster, and adds a task for each lost write.
func (c *command) findLostSecrets(ctx context.Context, h *history.History) error {
	if !h.MayLackSecrets() {
		return nil
	}
	stored, err := c.reader.Secrets(ctx, h.Policy)
	if err == nil {
		c.addLostSecretTasks(h, stored)
	}
	return err
}

func (c *command) addLostSecretTasks(h *history.History, stored []api.SecretInfo) {
	c.lostSecrets = h.LostSecrets(stored, c.options, c.standing.Unconfirmed)
	for _, task := range c.lostSecrets {
		if c.report.NameTaken {
			task.Command = append(task.Command, "--id", h.Policy.ID.String())
		}
		c.addTasks(task)
	}
}

// readProgress asks the cluster whether the policy still awaits its reopening, --confirm or --all-started.
func (c *command) readProgress(ctx context.Context, v *connect.View) error {
	unopened, err := registers.FindUnopened(ctx, v, "POLICY:"+c.report.Policy.String())
	if err != nil {
		return err
	}
	c.standing, err = gate.StandingOf(ctx, v, c.report.Policy)
	if err != nil {
		return connect.Unreached(err)
	}
	c.report.Closed = c.standing.Closed
	c.report.unopened = unopened
	c.report.Unconfirmed = unopened.Pending
	c.report.UnopenedStores = unopened.Stores
	c.loss, err = gate.OpenLoss(ctx, v, c.report.Policy)
	if err != nil {
		return err
	}
	c.report.AwaitsAllStarted = c.loss.To > 0
	c.options.Confirmed = c.report.AwaitsAllStarted && !unopened.Pending
	return nil
}

var errTooEarly = errors.New("it is too early for --confirm: statements, secrets or answers are still missing.\n" +
	"Run the command without --confirm to see them. " +
	"If another approver has written a file with --out, add --with FILE, which may settle them")

// completeChain returns the plan's steps, followed by moves, the reopening, the confirmation, --all-started
// and a retirement. The confirmation always needs --confirm. If it were implied whenever no steps are left, a second
// approver who runs the command just after the first has applied the steps would confirm by accident.
func (c *command) completeChain(current *api.Policy, p *history.Plan) ([]history.Step, error) {
	steps := p.Steps
	for _, text := range c.moves {
		move, err := c.answerConflict(text)
		if err != nil {
			return nil, err
		}
		steps = append(steps, history.Step{Statement: move, Before: p.Document})
	}

	incomplete := len(p.Steps) > 0 || c.report.blocksConfirmation()
	onlyReopens := len(p.Steps) == 0 && c.mayReopen(p) // lost secrets can be written again only afterwards
	if c.confirm && incomplete {
		if !onlyReopens {
			return nil, errTooEarly
		}
		c.finalErr = errTooEarly
	}
	if c.mayReopen(p) {
		steps = append(steps, p.Reopening())
	}
	// While the policy is closed, no store can catch up. So --confirm then only reopens it.
	confirms := c.confirm && !c.standing.Closed
	if confirms && c.report.Unconfirmed {
		steps = append(steps, history.Step{Statement: govern.Statement{Kind: govern.ConfirmRegisters}, Before: p.Document})
	}

	if err := c.checkAllStarted(incomplete); err != nil {
		return nil, err
	}
	if c.allStarted && c.report.AwaitsAllStarted {
		// --all-started is expressed as a move of the placeholder for the lost holders.
		end := govern.Statement{Kind: govern.MoveHolders, Holders: history.LostHolders, Counter: current.Counter}
		steps = append(steps, history.Step{Statement: end, Before: p.Document})
	}

	if p.Retirement != nil {
		mayRetire := confirms || (!c.report.Unconfirmed && len(p.Steps) == 0)
		if mayRetire {
			steps = append(steps, *p.Retirement)
		} else {
			c.report.Questions = append(c.report.Questions, describeSteps([]history.Step{*p.Retirement})...)
		}
	}
	return steps, nil
}

// mayReopen reports whether the document after the plan's steps is the intended one. Other tasks do not delay the reopening:
// a lost handover needs a running build, and a lost secret cannot be stored before.
func (c *command) mayReopen(p *history.Plan) bool {
	exists := c.report.Closed || len(p.Steps) > 0
	awaitsHandover := slices.ContainsFunc(p.Tasks, func(t history.Task) bool { return t.Kind == "handover" })
	conflicts := slices.ContainsFunc(p.Tasks, blocksReopening) || (p.PermitsMore && !awaitsHandover)
	return c.standing.Closed && exists && !conflicts && !c.report.hasOpenQuestions()
}

// answerConflict returns the statement for one --move HOLDER=VERSION, and removes the tasks that it resolves.
func (c *command) answerConflict(text string) (govern.Statement, error) {
	at := strings.LastIndexByte(text, '=') // -1 if there is none; the holder is then empty, which is refused below
	version, ok := parseVersion(text[at+1:])
	st := govern.Statement{Kind: govern.MoveHolders, Holders: text[:max(at, 0)], Generation: version.Generation, Counter: version.Counter}
	if _, err := api.ParseHolder(st.Holders); err != nil || !ok {
		return st, cli.Usagef("--move %q: use the holder and the version of its data, as in program:db=2", text)
	}
	// Usage is nil unless an approver runs the command, and only an approver can sign the move.
	if usage := c.options.Usage; usage != nil {
		if err := admin.CheckFunctionKeys(&st, usage.Holders); err != nil {
			return st, err
		}
	}
	c.report.Tasks = slices.DeleteFunc(c.report.Tasks, func(t history.Task) bool { return t.Kind == "conflict" && t.Name == st.Holders })
	c.ambiguous = slices.DeleteFunc(c.ambiguous, func(holder string) bool { return holder == st.Holders })
	return st, nil
}

// parseVersion parses GENERATION.COUNTER, or a bare COUNTER, which implies the first generation.
func parseVersion(text string) (v api.Version, ok bool) {
	generation, counter, hasGeneration := strings.Cut(text, ".")
	if !hasGeneration {
		generation = strconv.Itoa(api.FirstGeneration)
		counter = text
	}
	var generationErr, counterErr error
	v.Generation, generationErr = strconv.ParseUint(generation, 10, 32)
	v.Counter, counterErr = strconv.ParseUint(counter, 10, 32)
	return v, generationErr == nil && counterErr == nil && v.Generation > 0 && v.Counter > 0
}

// checkAllStarted refuses --all-started if the cluster's state shows that not every workload can have started. After that
// declaration, a key name without a pinned version counts as new, so a workload that is still refused could get a different key.
func (c *command) checkAllStarted(incomplete bool) error {
	switch {
	case !c.allStarted:
		return nil
	case incomplete:
		return errors.New("it is too early for --all-started: statements, secrets or answers are still missing.\nRun the command without --all-started to see them")
	case c.report.Unconfirmed:
		return errors.New("it is too early for --all-started: some workloads get their keys only after the confirmation.\n" +
			"Run the command with --confirm alone, and then start every workload")
	case len(c.ambiguous) > 0:
		return fmt.Errorf("it is too early for --all-started: the version of %s is unknown, so it could get another key.\n"+
			"Run the command without --all-started to see the possible versions, and choose one with --move", strings.Join(c.ambiguous, ", "))
	}
	return nil
}

// signSteps signs each step with every --key, records the signatures in the journals, and returns those entries.
func (c *command) signSteps(ctx context.Context, h *history.History, steps []history.Step) ([]journal.Entry, error) {
	var signed []journal.Entry
	var isApprover, needsMoreSignatures bool
	for i, step := range steps {
		if step.Kind == govern.Create {
			continue // it is repeated with its original signature
		}
		cleared, err := c.verdicts[i].Clearance()
		if lacksJournals(err) {
			return nil, fmt.Errorf("%w.\n%s", err, c.adviceOnJournals())
		}
		if err != nil {
			return nil, err
		}
		added, err := c.addSignatures(ctx, step, cleared)
		if err != nil {
			return nil, err
		}
		isApprover = isApprover || added
		c.report.Steps[i].Missing = step.Missing()
		needsMoreSignatures = needsMoreSignatures || step.Missing() > 0
		if len(step.Signatures) > 0 {
			at := journal.At(&c.clusterState, c.cluster.Now())
			signed = append(signed, at.Signed(&c.clusterState, h.Policy, string(step.Text), signaturesOf(step)))
		}
	}

	if needsMoreSignatures && !isApprover {
		return signed, c.explainWhoMustSign(h.Policy.Name, steps)
	}
	if needsMoreSignatures && c.out == "" {
		return nil, cli.Usagef("nothing was changed: more approvers must sign these statements.\nSpecify a file for the next approver with --out")
	}
	journal.Append(c.s, journal.PathsToWrite(c.s, c.keys...), signed...)
	return signed, nil
}

// addSignatures signs a step with every --key, and adds the approvers' signatures to step.Signatures. It reports whether any
// of the keys is an approver's.
func (c *command) addSignatures(ctx context.Context, step history.Step, cleared gate.Clearance) (added bool, err error) {
	if err := c.cluster.OpenAndAnnounceSigning(); err != nil {
		return false, err
	}
	for _, name := range c.keys {
		signature, err := gate.Sign(ctx, c.s, name, cleared)
		if err != nil {
			return false, err
		}
		key, err := govern.Verify(step.Text, signature)
		if err != nil {
			return false, err
		}
		if _, found := step.Before.Approvers.Find(key.Wire); found {
			step.Signatures[string(key.Wire)] = signature
			added = true
		}
	}
	return added, nil
}

func signaturesOf(step history.Step) [][]byte { return slices.Collect(maps.Values(step.Signatures)) }

func (c *command) writeForNextApprover(signed []journal.Entry) error {
	if c.out == "" {
		return nil
	}
	c.report.File = c.out
	return files.Replace(c.out, journal.Encode(c.entriesForNextApprover(signed)...))
}

// entriesForNextApprover returns the policy's part of the --out file: the evidence from the journals, the list of signers whose journals
// were read, and the signed steps. The file is itself a journal, so the next approver verifies and plans everything again.
func (c *command) entriesForNextApprover(signed []journal.Entry) []journal.Entry {
	id := c.report.Policy
	var evidence []journal.Entry
	seen := map[string]bool{}
	for _, e := range c.entries {
		if e.Policy != id {
			continue
		}
		line := string(journal.Encode(e))
		// Leave out the unapplied statements of this epoch, because their signatures could still be submitted.
		isSpent := e.Done || e.Epoch < c.clusterState.Epoch
		isEvidence := e.Secret != "" || (e.Statement != "" && isSpent)
		if isEvidence && !seen[line] {
			evidence = append(evidence, e)
			seen[line] = true
		}
	}
	coverageEntry := journal.At(&c.clusterState, c.cluster.Now())
	coverageEntry.Policy = id
	coverageEntry.Says = c.journalMarks()
	return slices.Concat(evidence, []journal.Entry{coverageEntry}, signed)
}

// submitSteps sends the steps in order, up to the first one that needs more signatures. A creation is held back until the step
// after it is fully signed too, because the first document may allow a build that was revoked later.
func (c *command) submitSteps(ctx context.Context, steps []history.Step) error {
	return c.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		at := journal.At(&c.clusterState, v.Target.Now())
		var failed error
		for i, step := range steps {
			// A creation is always steps[0], so steps[1] is the step after it.
			heldBack := step.Kind == govern.Create && len(steps) > 1 && steps[1].Missing() > 0
			if step.Missing() > 0 || heldBack {
				break
			}
			reply, err := v.Client.Govern(ctx, api.StatementRequest{Statement: string(step.Text), Signatures: signaturesOf(step)})
			if err != nil {
				failed = fmt.Errorf("step %d of %d (%s) failed: %w\n%s", i+1, len(steps), step.Kind, connect.Unreached(err), adviceAfterFailure(step, err))
				break
			}
			c.report.Steps[i].Done = reply.Done
			at.Index = reply.Index
			if !step.Kind.JoinsHistory() { // so it is not saved below
				journal.Append(c.s, journal.Paths(c.keys...), at.Signed(&c.clusterState, nil, string(step.Text), signaturesOf(step)))
			}
		}

		// Save the history even after a failure, because the earlier steps were applied.
		admin.SaveHistory(ctx, c.s, v, journal.Paths(c.keys...), at, c.report.Policy)
		if failed != nil {
			return failed
		}
		if len(steps) == 0 || !c.report.Steps[0].Done {
			return nil
		}
		return c.readProgress(ctx, v)
	})
}

// adviceAfterFailure tells the user how to continue after the submission of a step has failed with err.
func adviceAfterFailure(step history.Step, err error) string {
	advice := "Run the command again: it continues with what is still missing"
	if step.Kind == govern.Create {
		advice += ". If the team is lost too, its operators run 'claviger repair' first. If the policy's creator has left the team, they add that key for this step"
	} else if journal.IsRefusal(err) && !step.ID.IsZero() {
		advice += fmt.Sprintf(". If it is still refused, skip this step with --skip %.*s", idDigits, step.ID)
	}
	return advice
}
