package repair

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/access"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/govern"
)

// openGate gives the gate all that this run has read.
func (c *command) openGate(h *history.History) (*gate.Gate, error) {
	signers := gate.PublicKeys(c.keys...)
	facts := gate.Facts{
		History:        h,
		Answers:        c.options,
		LoneVoter:      connect.LoneVoterWarning(&c.clusterState),
		Signers:        signers,
		Now:            c.cluster.Now(),
		Reference:      c.report.reference(),
		SameCluster:    c.cluster.SameCluster(),
		Standing:       c.standing,
		UnknownSigners: len(c.keys) - len(signers),
		LostSecrets:    func() ([]history.Task, error) { return c.lostSecrets, nil },
	}
	if err := c.attributeJournals(&facts); err != nil {
		return nil, err
	}
	return gate.New(facts)
}

// passGate checks each step, and puts it into the report. It returns the steps before the first one that would undo a
// removal, and adds a task for that decision. Other refusals stop the command when it is about to sign.
func (c *command) passGate(g *gate.Gate, steps []history.Step) []history.Step {
	steps, verdicts := c.checkChain(g, steps)
	if last := len(steps) - 1; last >= 0 && steps[last].Kind == govern.Reopen && c.postponesReopening(steps, verdicts[last]) {
		steps = steps[:last]
		verdicts = verdicts[:last]
	}
	for i, verdict := range verdicts {
		described := describeSteps(steps[i : i+1])[0]
		described.Ends = verdict.Ends
		c.report.Steps = append(c.report.Steps, described)
		c.report.Warnings.Add(verdict.Warnings...)
		c.verdicts = append(c.verdicts, verdict)
	}
	return steps
}

// postponesReopening reports whether the last step would make a run fail that has not asked for it. The lost statements must not
// wait for more journals or signers than they need themselves.
func (c *command) postponesReopening(steps []history.Step, verdict *gate.Verdict) bool {
	if c.confirm {
		return false
	}
	if _, err := verdict.Clearance(); lacksJournals(err) {
		return true
	}
	if !c.shouldSign() || verdict.Completes {
		return false
	}
	signsNothing := len(steps) == 1 && !mayApprove(c.readPublicKeys(), &history.Plan{Document: steps[0].Before})
	return c.out == "" || signsNothing
}

func lacksJournals(err error) bool {
	_, lacks := errors.AsType[*gate.TooFewJournalsError](err)
	return lacks
}

// checkChain returns the steps that pass the gate, with their verdicts. A chain counts by its result, so the steps before
// a refused one are checked again without the rest.
func (c *command) checkChain(g *gate.Gate, steps []history.Step) (_ []history.Step, verdicts []*gate.Verdict) {
	for i, step := range steps {
		decisive := decisiveStep(steps, i)
		asksFor := func(right access.Right) bool {
			_, missing := g.History.MissingAnswer(decisive, right, c.options)
			return !missing || decisive.ExceedsJournal() // the latter needs --handover-unsafe
		}
		verdict := g.Check(gate.Request{
			Statement: &step.Statement,
			Source:    gate.FromJournal,
			Chain:     steps,
			Approvals: step.Signatures,
			AsksFor:   asksFor,
		})
		_, err := verdict.Clearance()
		if refusal, ok := errors.AsType[*gate.Refusal](err); ok {
			c.report.Tasks = append(c.report.Tasks, c.decisionTask(g.History, refusal, decisive))
			return c.checkChain(g, steps[:i])
		}
		verdicts = append(verdicts, verdict)
	}
	return steps, verdicts
}

// decisiveStep returns steps[i], or for a creation the change that replaces its document.
func decisiveStep(steps []history.Step, i int) history.Step {
	change := slices.IndexFunc(steps, func(s history.Step) bool { return s.Kind == govern.Change })
	if steps[i].Kind == govern.Create && change >= 0 {
		return steps[change]
	}
	return steps[i]
}

func (c *command) decisionTask(h *history.History, refusal *gate.Refusal, step history.Step) history.Task {
	says := strings.Split(refusal.Error(), "\n")
	isQuestion := slices.ContainsFunc(c.report.Questions, func(q stepReport) bool { return q.ID == refusal.Removal })
	unanswered, _ := h.MissingAnswer(step, refusal.Right, c.options)
	switch {
	case refusal.Removal.IsZero() && step.Kind == govern.Create: // skipping it would give up the policy and all its keys
		says = append(says, fmt.Sprintf("the removal can only be repeated when the policy exists again. So add --repeat %.*s, "+
			"and then make the removal at once with 'claviger key' or 'claviger policy'", idDigits, step.ID))
	case refusal.Removal.IsZero() && unanswered.IsZero():
		says = append(says, fmt.Sprintf("no lost statement grants that. Make the changes that you want with 'claviger policy', "+
			"and skip this step with --skip %.*s instead of --repeat", idDigits, step.ID))
	case refusal.Removal.IsZero():
		says = append(says, fmt.Sprintf("to do that on purpose, add --repeat %.*s. Otherwise make the removals of "+
			"the lost statements with 'claviger policy', and add --skip %.*s", idDigits, unanswered, idDigits, unanswered))
	case refusal.Code == gate.CodeOutdated || isQuestion:
		says = append(says, fmt.Sprintf("the removal may have been applied, so the rest of the repair waits for the journal "+
			"of its last signer, or for your answer: --repeat %.*s keeps the removal, and --skip %.*s gives it up",
			idDigits, refusal.Removal, idDigits, refusal.Removal))
	default:
		says = append(says, fmt.Sprintf("if only another approver's journal has it, give it up with --skip %.*s",
			idDigits, refusal.Removal))
	}
	return history.Task{ID: cmp.Or(refusal.Removal, unanswered, step.ID), Kind: "removal", Says: says}
}

// keepEvidence copies what other journals prove about lost statements, and the signer's answers about them, into the
// signer's own journals. A grant and its revocation that were both lost leave no other trace of their repair.
func (c *command) keepEvidence(h *history.History) {
	cluster := c.clusterState.ClusterID
	for _, path := range journal.Paths(c.keys...) {
		own, _ := journal.Statements(c.s, []string{path}, cluster) // readJournals has reported any damage
		isDone := map[string]bool{}
		for _, e := range own {
			isDone[e.Statement] = isDone[e.Statement] || e.Done
		}
		missing := slices.DeleteFunc(h.LostEntries(), func(e journal.Entry) bool {
			done, known := isDone[e.Statement]
			return done || (known && !e.Done)
		})
		for id, repeated := range c.options.Repeat {
			if repeated && h.IsUncertainChange(id) {
				missing = append(missing, journal.Entry{Cluster: cluster, Applied: id})
			}
		}
		journal.Append(c.s, []string{path}, missing...)
	}
}

var errNoApprover = errors.New("your key is not an approver")

// explainWhoMustSign is for a key that only a lost change makes an approver. Its journal may be the only one with that change.
func (c *command) explainWhoMustSign(policy string, steps []history.Step) error {
	approvers := steps[slices.IndexFunc(steps, func(s history.Step) bool { return s.Missing() > 0 })].Before.Approvers
	var names []string
	for _, text := range approvers.Keys {
		key, err := govern.ParseKey(text)
		if err != nil {
			return err
		}
		names = append(names, cmp.Or(key.Comment, key.Fingerprint()))
	}
	advice := "Write what your journal proves into a file for them, with --out"
	if c.out != "" {
		advice = c.handOffAdvice(int(approvers.Threshold))
	}
	return fmt.Errorf("nothing was changed: %w of %s.\nThe first step needs %d of these approvers: %s.\n%s",
		errNoApprover, policy, approvers.Threshold, strings.Join(names, ", "), advice)
}
