package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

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
	c.addTasks(append(p.Tasks, c.reportedRefusals(h.Policy, p)...)...)
	c.report.Questions = describeSteps(p.Questions)
	steps, err := c.completeChain(p)
	if err != nil {
		return err
	}
	lastDay, _ := policy.LastDay(c.cluster.Now(), "")
	if err := h.Link(steps, c.cluster.Now(), lastDay); err != nil {
		return err
	}
	c.report.Steps = describeSteps(steps)
	if err := c.showPlan(); err != nil {
		return err
	}
	if c.signs() && !c.handoverUnsafe && slices.ContainsFunc(steps, plan.Step.ExceedsJournal) {
		return cli.Usagef("nothing was signed: repeating a lost handover would allow a revoked build, or replace a key that is in use.\n" +
			"Accept that with --handover-unsafe, or give up the handover and its data with --skip")
	}
	if c.rememberSkips(); c.signs() {
		if err := c.sign(ctx, h, steps); err != nil {
			return err
		}
		if err := c.submit(ctx, steps); err != nil {
			return err
		}
	}
	c.report.conclude(c.signs(), c.options.Usage != nil || !h.Exists)
	return nil
}

// inspect reads the registers. With a key, it also reads the holders and the list of secrets.
func (c *command) inspect(ctx context.Context, h *plan.History) error {
	if !h.Exists {
		c.addLostSecrets(h, nil)
		return nil
	}
	if err := c.cluster.Believe(ctx, c.countRegisters); err != nil || len(c.keys) == 0 {
		return err
	}
	reader := policy.Reader{Streams: c.s, Cluster: c.cluster, Key: c.keys[0]}
	usage, err := reader.Usage(ctx, h.Policy, h.Plan(c.options).Document)
	if err == nil {
		c.options.Usage = usage.Usage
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

func (c *command) countRegisters(ctx context.Context, v *connect.View) error {
	n, err := v.Client.CountRegisters(ctx, api.RegisterCountRequest{Constraint: "POLICY:" + c.report.Policy.String()})
	c.report.Unconfirmed, c.report.UnopenedStores = !n.Confirmed, n.Unconfirmed
	return connect.Unreached(err)
}

// completeChain adds the statements that only flags ask for. The confirmation is never implicit: a second approver who runs the
// first repair a moment too late must not confirm by accident.
func (c *command) completeChain(p *plan.Plan) ([]plan.Step, error) {
	steps := p.Steps
	for _, move := range c.moves {
		at := strings.LastIndexByte(move, '=')
		st := govern.Statement{Kind: govern.MoveHolders, Holders: move[:max(at, 0)]}
		_, badHolder := api.ParseHolder(st.Holders)
		if _, err := fmt.Sscanf(move[at+1:]+"\n", "%d.%d\n", &st.Generation, &st.Counter); err != nil || badHolder != nil || min(st.Generation, st.Counter) == 0 {
			return nil, cli.Usagef("--move %q: use the holder and the version of its data, as in program:db=1.2", move)
		}
		steps = append(steps, plan.Step{Statement: st, Before: p.Document})
		c.report.Tasks = slices.DeleteFunc(c.report.Tasks, func(t plan.Task) bool { return t.Kind == "conflict" && t.Name == st.Holders })
	}
	if c.confirm && (len(p.Steps) > 0 || c.report.waitsForPeople()) {
		return nil, errors.New("it is too early for --confirm: statements, secrets or answers are still missing.\nRun the command without --confirm to see them")
	}
	if c.confirm && c.report.Unconfirmed {
		steps = append(steps, plan.Step{Statement: govern.Statement{Kind: govern.ConfirmRegisters}, Before: p.Document})
	}
	if p.Retirement != nil && (c.confirm || !c.report.Unconfirmed && len(p.Steps) == 0) {
		steps = append(steps, *p.Retirement)
	} else if p.Retirement != nil {
		c.report.Questions = append(c.report.Questions, describeSteps([]plan.Step{*p.Retirement})...)
	}
	return steps, nil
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
	if journal.Append(c.s, journal.PathsToWrite(c.s, c.keys...), signed...); c.out == "" {
		return nil
	}
	c.report.File = c.out
	var evidence []journal.Entry
	seen := map[string]bool{}
	for _, e := range c.entries { // other signatures of this epoch stay private, because they can still be submitted
		if line := string(journal.Encode(e)); e.Policy == h.Policy.ID && !seen[line] && (e.Done || e.Secret != "" || e.Epoch < c.now.Epoch) {
			evidence, seen[line] = append(evidence, e), true
		}
	}
	return files.Replace(c.out, journal.Encode(append(evidence, signed...)...))
}

// submit sends the steps up to the first that lacks signatures. A creation waits for the next step, because the first document
// may allow a build that was revoked later.
func (c *command) submit(ctx context.Context, steps []plan.Step) error {
	return c.cluster.Believe(ctx, func(ctx context.Context, v *connect.View) error {
		at := journal.At(&c.now, v.Target.Now())
		var failed error
		for i, step := range steps {
			if step.Missing() > 0 || step.Kind == govern.Create && len(steps) > 1 && steps[1].Missing() > 0 {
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
		return c.countRegisters(ctx, v)
	})
}
