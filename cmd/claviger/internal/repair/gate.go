package repair

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/access"
	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// passGate finds out who may sign, checks each step, and puts it into the report. It keeps the steps before the first one that
// would undo a removal, and adds a task for that decision.
func (r *policyRepair) passGate(steps []history.Step) error {
	facts := gate.Facts{
		History:     r.history,
		Answers:     r.options,
		Now:         r.cluster.Now(),
		Reference:   r.reference(),
		SameCluster: r.cluster.SameCluster(),
		Standing:    gate.Standing{Closed: r.Closed, Unconfirmed: r.Unconfirmed, ConfirmedEpoch: r.options.ConfirmedEpoch},
		OwnJournals: map[string][]journal.Entry{},
	}
	g, err := gate.New(facts)
	if err != nil {
		return err
	}
	for _, k := range r.signers {
		if !r.concerns(k) {
			continue
		}
		g.OwnJournals[k.Fingerprint()] = r.ownJournal(k).entries
		if r.isInformed(k) {
			r.informed = append(r.informed, k)
		} else if !r.progressOf(k.Key).Excused {
			r.err = r.explainMissingJournal(k) // the other keys go on
		}
	}
	r.gate = g
	g.Signers = keysOf(r.informed)

	r.steps, r.verdicts = r.checkChain(g, steps)
	for _, verdict := range r.verdicts {
		r.Warnings.Add(verdict.Warnings...)
	}
	if last := len(r.steps) - 1; last >= 0 && r.steps[last].Kind == govern.Reopen {
		r.current = r.verdicts[last]
		r.steps, r.verdicts = r.steps[:last], r.verdicts[:last]
	}
	r.Steps = describeSteps(r.steps)
	var refusal error
	for i, verdict := range r.verdicts {
		r.Steps[i].Ends = verdict.Ends
		r.Steps[i].Missing = r.missing(r.steps[i])
		if _, err := verdict.Clearance(); r.shouldSign() {
			refusal = cmp.Or(refusal, err)
		}
	}
	return refusal
}

// isInformed reports whether the key's own journal lets it speak for the policy. A writer may be awaited after the confirmation too.
func (r *policyRepair) isInformed(k *signer) bool {
	own := r.ownJournal(k).entries
	if r.Unconfirmed && !r.history.IsInformed(k.Key, own, r.options.ConfirmedEpoch) {
		return false
	}
	if !r.progressOf(k.Key).Awaited || len(r.state.Losses) == 0 {
		return true
	}
	lastLoss := r.state.Losses[len(r.state.Losses)-1].Epoch
	return r.history.IsInformed(k.Key, own, lastLoss-1) && !r.hasUnrecordedSecret(k, own)
}

// explainMissingJournal does not name the policy, so that one message serves all.
func (r *policyRepair) explainMissingJournal(k *signer) error {
	advice := "If you have used it on another machine, append the journal from there to " + remedy.Path(r.ownJournal(k).path) + "."
	if k.mayDeclare && !k.hasDenied {
		advice += "\nIf it has never signed anything, run this command at a terminal, and declare that."
	}
	return admin.Coded(gate.CodeJournalMissing, fmt.Errorf("%s has not signed: it has no journal from before the loss, or one that lacks "+
		"something that it has signed, so a lost revocation could go unnoticed.\n%s\n"+
		"Otherwise the others must do without you. If they are too few, the operators run: %s", remedy.Path(k.file), advice, r.excuseCommand(k.Fingerprint())))
}

// warnOfRemovedWriters is needed because the cluster waits only for the writers of the repaired document.
func (r *policyRepair) warnOfRemovedWriters() {
	for _, writer := range r.keysThat(func(k api.RepairKey) bool { return k.Awaited }) {
		if !r.document.IsWriter(writer.Wire) {
			r.Warnings.Addf(gate.WarnJournalIncomplete, "the repair removes the writer %s, so the secrets will not wait for its journal. "+
				"A value that it has replaced or deleted may return: add that journal with --journal, or store its secrets again", namesOf([]govern.Key{writer})[0])
		}
	}
}

// checkChain returns the steps that pass the gate, with their verdicts. A chain counts by its result, so the steps before
// a refused one are checked again without the rest.
func (r *policyRepair) checkChain(g *gate.Gate, steps []history.Step) (_ []history.Step, verdicts []*gate.Verdict) {
	for i, step := range steps {
		asksFor := func(right access.Right) bool {
			_, missing := g.History.MissingAnswer(step, right, r.options)
			return !missing || step.ExceedsJournal() // the latter needs --handover-unsafe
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
			r.Tasks = append(r.Tasks, r.decisionTask(g.History, refusal, step))
			return r.checkChain(g, steps[:i])
		}
		verdicts = append(verdicts, verdict)
	}
	return steps, verdicts
}

func (r *policyRepair) decisionTask(h *history.History, refusal *gate.Refusal, step history.Step) history.Task {
	says := strings.Split(refusal.Error(), "\n")
	isQuestion := slices.ContainsFunc(r.Questions, func(q stepReport) bool { return q.ID == refusal.Removal })
	unanswered, _ := h.MissingAnswer(step, refusal.Right, r.options)
	switch {
	case refusal.Removal.IsZero() && unanswered.IsZero():
		says = append(says, fmt.Sprintf("no lost statement grants that. Skip this step with --skip %.*s instead of --repeat, "+
			"revoke builds with --revoke, and make other changes after the repair", idDigits, step.ID))
	case refusal.Removal.IsZero():
		says = append(says, fmt.Sprintf("to do that on purpose, add --repeat %.*s. Otherwise add --skip %.*s, "+
			"and make the removals of the lost statements with --revoke (whole builds, on every firmware) or after the repair", idDigits, unanswered, idDigits, unanswered))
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
func (r *policyRepair) keepEvidence() {
	h, cluster := r.history, r.state.ClusterID
	if len(h.LostEntries()) == 0 {
		return
	}
	for _, k := range r.informed {
		path, own := r.ownJournal(k).path, r.ownJournal(k).entries
		isDone := map[string]bool{}
		for _, e := range own {
			isDone[e.Statement] = isDone[e.Statement] || e.Done
		}
		missing := slices.DeleteFunc(h.LostEntries(), func(e journal.Entry) bool {
			done, known := isDone[e.Statement]
			return done || (known && !e.Done)
		})
		for _, id := range r.newRepeats() {
			missing = append(missing, journal.Entry{Cluster: cluster, Applied: id})
		}
		journal.Append(r.s, []string{path}, missing...)
	}
}

// newRepeats returns the uncertain changes that the signer has chosen to repeat, and for which no journal has that answer yet.
// The gate needs the answer even if it leaves nothing to sign.
func (r *policyRepair) newRepeats() (ids []api.ID) {
	for id, repeated := range r.options.Repeat {
		if repeated && !r.options.Applied[id] && r.history.IsUncertainChange(id) {
			ids = append(ids, id)
		}
	}
	return ids
}
