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

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/claviger/internal/repair/plan"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// repairPolicy plans, shows, signs and submits the chain of one policy.
func (c *command) repairPolicy(ctx context.Context, h *plan.History) error {
	c.report.Policy, c.report.Name = h.Policy.ID, h.Policy.Name
	if err := cmp.Or(c.inspect(ctx, h), c.checkDamage(h.Damage)); err != nil {
		return err
	}
	p := c.askQuestions(h)
	c.threshold = int(p.Document.Approvers.Threshold)
	if err := c.measureCoverage(&p.Document.Approvers); err != nil {
		return err
	}
	c.report.UnreadJournals = c.coverage.unread()
	c.report.seesEverything = c.coverage.seesEverything()
	c.addTasks(append(p.Tasks, c.reportedRefusals(h.Policy, p)...)...)
	c.report.Questions = describeSteps(p.Questions)
	steps, err := c.completeChain(h.Policy, p)
	if err != nil {
		return err
	}
	lastDay, _ := policy.LastDay(c.cluster.Now(), "")
	if err := h.Link(steps, c.cluster.Now(), lastDay); err != nil {
		return err
	}
	c.report.Steps = describeSteps(steps)
	c.report.warnOfUnopened()
	if err := c.showPlan(); err != nil {
		return err
	}
	if c.signs() && !c.handoverUnsafe && slices.ContainsFunc(steps, plan.Step.ExceedsJournal) {
		return cli.Usagef("nothing was signed: repeating a lost handover would allow a revoked build, or replace a key that is in use.\n" +
			"Accept that with --handover-unsafe, or give up the handover and its data with --skip")
	}
	c.rememberSkips()
	if c.signs() {
		if err := c.sign(ctx, h, steps); err != nil {
			return err
		}
		if err := c.submit(ctx, steps); err != nil {
			return err
		}
	}
	c.conclude(c.options.Usage != nil || !h.Exists)
	return nil
}

// inspect reads the registers. With a key, it also reads the holders and the list of secrets.
func (c *command) inspect(ctx context.Context, h *plan.History) error {
	if !h.Exists {
		c.addLostSecrets(h, nil)
		return nil
	}
	if err := c.cluster.Believe(ctx, c.readProgress); err != nil || len(c.keys) == 0 {
		return err
	}
	reader := policy.Reader{Streams: c.s, Cluster: c.cluster, Key: c.keys[0]}
	usage, err := reader.Usage(ctx, h.Policy, h.Plan(c.options).Document)
	if err == nil {
		c.options.Usage = usage.Usage
		c.report.AwaitsAllStarted = c.report.AwaitsAllStarted || slices.ContainsFunc(usage.Holders, isLostHolders) // nodes of 0.9.0 describe no loss
	} else if !journal.IsRefusal(err) { // a writer may list secrets, but not holders
		return err
	}
	if !slices.ContainsFunc(c.entries, func(e journal.Entry) bool { return e.Secret != "" && e.Policy == h.Policy.ID }) {
		return nil
	}
	team, _, _ := govern.SplitName(h.Policy.Name)
	request := api.SecretListRequest{Constraint: "POLICY:" + h.Policy.ID.String()}
	if request.Statement, request.Signature, err = reader.Session(ctx, team); err != nil {
		return err
	}
	return c.cluster.Believe(ctx, func(ctx context.Context, v *connect.View) error {
		list, err := v.Client.Secrets(ctx, request)
		c.addLostSecrets(h, list.Secrets)
		return connect.Unreached(err)
	})
}

func (c *command) addLostSecrets(h *plan.History, stored []api.SecretInfo) {
	for _, task := range h.LostSecrets(stored) {
		if c.report.NameTaken {
			task.Command = append(task.Command, "--id", h.Policy.ID.String())
		}
		c.addTasks(task)
	}
}

func isLostHolders(h api.PolicyHolder) bool { return h.Kind+":"+h.Name == plan.LostHolders }

// readProgress asks which of the confirmation and --all-started are still missing.
func (c *command) readProgress(ctx context.Context, v *connect.View) error {
	unopened, err := cluster.FindUnopened(ctx, v, "POLICY:"+c.report.Policy.String())
	if err != nil {
		return err
	}
	c.report.unopened = unopened
	c.report.Unconfirmed = unopened.Pending
	c.report.UnopenedStores = unopened.Stores
	if c.loss, err = policy.OpenLoss(ctx, v, c.report.Policy); err != nil {
		return err
	}
	ended := slices.ContainsFunc(c.report.Steps, func(s stepReport) bool { return s.Done && s.endsRepair })
	c.report.AwaitsAllStarted = c.loss.To > 0 || (c.report.AwaitsAllStarted && !ended)
	return nil
}

// completeChain adds the statements that only flags ask for. The confirmation is never implicit: a second approver who runs the
// first repair a moment too late must not confirm by accident.
func (c *command) completeChain(now *api.Policy, p *plan.Plan) ([]plan.Step, error) {
	steps := p.Steps
	for _, text := range c.moves {
		move, err := c.answerConflict(text)
		if err != nil {
			return nil, err
		}
		steps = append(steps, plan.Step{Statement: move, Before: p.Document})
	}
	incomplete := len(p.Steps) > 0 || c.report.waitsForPeople()
	if c.confirm && incomplete {
		return nil, errors.New("it is too early for --confirm: statements, secrets or answers are still missing.\nRun the command without --confirm to see them")
	}
	if c.confirm && c.report.Unconfirmed {
		steps = append(steps, plan.Step{Statement: govern.Statement{Kind: govern.ConfirmRegisters}, Before: p.Document})
	}
	if err := c.checkAllStarted(incomplete); err != nil {
		return nil, err
	}
	if c.allStarted && c.report.AwaitsAllStarted {
		end := govern.Statement{Kind: govern.MoveHolders, Holders: plan.LostHolders, Counter: now.Counter}
		steps = append(steps, plan.Step{Statement: end, Before: p.Document})
	}
	mayRetire := c.confirm || (!c.report.Unconfirmed && len(p.Steps) == 0)
	if p.Retirement != nil && mayRetire {
		steps = append(steps, *p.Retirement)
	} else if p.Retirement != nil {
		c.report.Questions = append(c.report.Questions, describeSteps([]plan.Step{*p.Retirement})...)
	}
	return steps, nil
}

// answerConflict returns the statement for a --move, and removes the tasks that it answers.
func (c *command) answerConflict(text string) (govern.Statement, error) {
	at := strings.LastIndexByte(text, '=')
	version, ok := parseVersion(text[at+1:])
	st := govern.Statement{Kind: govern.MoveHolders, Holders: text[:max(at, 0)], Generation: version.Generation, Counter: version.Counter}
	if _, err := api.ParseHolder(st.Holders); err != nil || !ok {
		return st, cli.Usagef("--move %q: use the holder and the version of its data, as in program:db=2", text)
	}
	if usage := c.options.Usage; usage != nil { // otherwise no approver runs the command, and nothing is signed
		if err := policy.CheckFunctionKeys(&st, usage.Holders); err != nil {
			return st, err
		}
	}
	c.report.Tasks = slices.DeleteFunc(c.report.Tasks, func(t plan.Task) bool { return t.Kind == "conflict" && t.Name == st.Holders })
	c.ambiguous = slices.DeleteFunc(c.ambiguous, func(holder string) bool { return holder == st.Holders })
	return st, nil
}

// parseVersion reads GENERATION.COUNTER, or a counter of the first generation.
func parseVersion(text string) (v api.Version, ok bool) {
	generation, counter, long := strings.Cut(text, ".")
	if !long {
		generation, counter = strconv.Itoa(api.FirstGeneration), text
	}
	var badGeneration, badCounter error
	v.Generation, badGeneration = strconv.ParseUint(generation, 10, 32)
	v.Counter, badCounter = strconv.ParseUint(counter, 10, 32)
	return v, cmp.Or(badGeneration, badCounter) == nil && v.Generation > 0 && v.Counter > 0
}

// checkAllStarted refuses --all-started where the cluster shows that it is untrue. Afterwards a name without a hold counts as new,
// so a workload that is still refused could get another key.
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

// sign adds the signatures of the keys. The file of --out is a journal, so the next approver verifies and plans everything again.
func (c *command) sign(ctx context.Context, h *plan.History, steps []plan.Step) error {
	var signed []journal.Entry
	approves, waits := false, false
	for i, step := range steps {
		if step.Kind == govern.Create {
			continue
		}
		for _, name := range c.keys {
			signature, err := policy.Sign(ctx, c.s, name, step.Text)
			if err != nil {
				return err
			}
			key, err := govern.Verify(step.Text, signature)
			if err != nil {
				return err
			}
			if _, found := step.Before.Approvers.Find(key.Wire); found {
				step.Signatures[string(key.Wire)], approves = signature, true
			}
		}
		c.report.Steps[i].Missing, waits = step.Missing(), waits || step.Missing() > 0
		if len(step.Signatures) > 0 {
			signed = append(signed, journal.At(&c.now, c.cluster.Now()).Signed(&c.now, h.Policy, string(step.Text), slices.Collect(maps.Values(step.Signatures))))
		}
	}
	if waits && !approves {
		return fmt.Errorf("nothing was changed: your key is not an approver of %s", h.Policy.Name)
	}
	if waits && c.out == "" {
		return cli.Usagef("nothing was changed: more approvers must sign these statements.\nSpecify a file for the next approver with --out")
	}
	// Only the last signer needs the journals, because each earlier one adds theirs to the file of --out.
	if slices.ContainsFunc(steps, func(s plan.Step) bool { return s.Kind == govern.ConfirmRegisters && s.Missing() == 0 }) {
		if err := c.coverage.checkConfirmation(); err != nil {
			return err
		}
	}
	journal.Append(c.s, journal.PathsToWrite(c.s, c.keys...), signed...)
	if c.out == "" {
		return nil
	}
	return c.writeForNextApprover(h.Policy.ID, signed)
}

// writeForNextApprover writes the file of --out: the evidence from the journals, whose journals these were, and the signed steps.
func (c *command) writeForNextApprover(id api.ID, signed []journal.Entry) error {
	c.report.File = c.out
	var evidence []journal.Entry
	seen := map[string]bool{}
	for _, e := range c.entries { // other signatures of this epoch stay private, because they can still be submitted
		line := string(journal.Encode(e))
		isEvidence := e.Secret != "" || (e.Statement != "" && (e.Done || e.Epoch < c.now.Epoch))
		if e.Policy == id && isEvidence && !seen[line] {
			evidence = append(evidence, e)
			seen[line] = true
		}
	}
	read := journal.At(&c.now, c.cluster.Now())
	read.Policy, read.Says = id, c.coverage.marks()
	return files.Replace(c.out, journal.Encode(slices.Concat(evidence, []journal.Entry{read}, signed)...))
}

// submit sends the steps up to the first that lacks signatures. A creation waits for the next step, because the first document
// may allow a build that was revoked later.
func (c *command) submit(ctx context.Context, steps []plan.Step) error {
	return c.cluster.Believe(ctx, func(ctx context.Context, v *connect.View) error {
		at := journal.At(&c.now, v.Target.Now())
		var failed error
		for i, step := range steps {
			if step.Missing() > 0 || (step.Kind == govern.Create && len(steps) > 1 && steps[1].Missing() > 0) {
				break
			}
			reply, err := v.Client.Govern(ctx, api.StatementRequest{Statement: string(step.Text), Signatures: slices.Collect(maps.Values(step.Signatures))})
			if err != nil {
				advice := "Run the command again: it continues with what is still missing"
				if step.Kind == govern.Create {
					advice += ". If the team is lost too, its operators run 'claviger repair' first. If the policy's creator has left the team, they add that key for this step"
				} else if journal.IsRefusal(err) && !step.ID.IsZero() {
					advice += fmt.Sprintf(". If it is still refused, skip this step with --skip %.*s", idDigits, step.ID)
				}
				failed = fmt.Errorf("step %d of %d (%s) failed: %w\n%s", i+1, len(steps), step.Kind, connect.Unreached(err), advice)
				break
			}
			c.report.Steps[i].Done, at.Index = reply.Done, reply.Index
		}
		policy.SaveHistory(ctx, c.s, v, journal.Paths(c.keys...), at, c.report.Policy)
		if failed != nil || len(steps) == 0 || !c.report.Steps[0].Done {
			return failed
		}
		return c.readProgress(ctx, v)
	})
}
