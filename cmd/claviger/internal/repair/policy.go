package repair

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// policyRepair is one policy's part of a pass.
type policyRepair struct {
	*pass
	*report

	// What read finds.
	entries   []journal.Entry // about this policy, from the journals
	parts     map[string]*part
	history   *history.History
	progress  api.PolicyRepair // zero unless the policy awaits a repair, and has one of the keys in its document
	options   history.Options
	secrets   []api.SecretInfo
	loss      api.Loss // zero once --all-started was signed
	isLeftOut bool     // it needs no repair, or none of the keys has a role in it

	// What plan decides.
	informed   []*signer // those who have a role, and whose journals let them sign
	steps      []history.Step
	verdicts   []*gate.Verdict  // one for each step
	current    *gate.Verdict    // on the policy after the steps; nil if the signers cannot declare it current
	document   *govern.Document // after the steps
	ambiguous  []string         // programs whose key version the cluster can only guess, as program:NAME
	gate       *gate.Gate
	hasStopped bool

	newParts     [][]byte // which the lists announce
	wasConfirmed bool     // by this pass
	wasOvertaken bool
}

// pending yields the repairs that go on.
func pending(repairs []*policyRepair) iter.Seq[*policyRepair] {
	return func(yield func(*policyRepair) bool) {
		for _, r := range repairs {
			if !r.isLeftOut && !r.hasStopped && !yield(r) {
				return
			}
		}
	}
}

// fail stops the repair of this policy, unless err is nil. If another approver was faster, the next pass continues.
func (r *policyRepair) fail(err error) {
	r.hasStopped = r.hasStopped || err != nil
	r.wasOvertaken = errors.Is(err, errOvertaken)
	if err != nil && !errors.Is(err, errOffline) && !r.wasOvertaken {
		r.err = fmt.Errorf("%s: %w", r.reference(), err)
	}
}

func (r *policyRepair) isNamed() bool { return len(r.policies) > 0 }

// read fetches what the plan needs. For a closed policy of which nothing is lost, that is one request.
func (r *policyRepair) read(ctx context.Context) error {
	r.options = r.answers
	r.setProgress()
	if err := r.readHistory(ctx); err != nil || r.isLeftOut {
		return err
	}
	h := r.history
	if !h.Exists {
		r.Closed, r.Unconfirmed = true, true
		return r.uncreated[r.Policy]
	}
	if len(r.signers) > 0 && !slices.ContainsFunc(r.signers, r.concerns) {
		if r.isNamed() && !r.seen[r.Policy] {
			return errors.New("your key is neither an approver nor a writer")
		}
		r.isLeftOut = !r.seen[r.Policy] // otherwise the repair has removed the key, and its owner wants to see that
		if r.isLeftOut {
			return r.checkDamage(h.Damage) // a damaged entry may have made the key an approver
		}
	}
	if r.progress.ID.IsZero() {
		if err := r.request(ctx, r.readStanding); err != nil {
			return err
		}
	}
	if r.isNamed() || r.allStarted || (r.Unconfirmed && !r.Closed) || len(h.Evidence(r.options, true)) > 0 {
		if err := r.request(ctx, r.readLoss); err != nil {
			return err
		}
		if err := r.readUsage(ctx); err != nil {
			return err
		}
	}
	return r.readSecrets(ctx)
}

func (r *policyRepair) setProgress() {
	r.progress = r.awaiting[r.Policy]
	r.Closed, r.Unconfirmed, r.options.ConfirmedEpoch = r.progress.Closed, r.progress.Unconfirmed, r.progress.ConfirmedEpoch
}

// readHistory joins the policy with the journals, its waiting proposals, and the parts that approvers have stored in it.
func (r *policyRepair) readHistory(ctx context.Context) error {
	var p *api.Policy
	err := r.request(ctx, func(ctx context.Context) (err error) {
		p, err = admin.Find(ctx, r.view, r.Policy.String())
		return err
	})
	if err != nil {
		return err
	}
	if p == nil {
		return r.readLostHistory()
	}
	entries := slices.Clone(r.entries)
	for _, open := range p.Open {
		entries = append(entries, journal.Entry{Epoch: r.state.Epoch, Copied: true}.Signed(&r.state, nil, open.Statement, open.Signatures))
	}
	if r.history, err = history.New(&r.state, r.Policy, p, entries); err != nil {
		return err
	}
	stored, err := r.fetchParts(ctx)
	if err != nil || len(stored) == 0 {
		return err
	}

	// One approver must not be able to block the others, so a bad part only causes a warning.
	ownDamage := r.history.Damage
	r.parts = map[string]*part{}
	for _, author := range slices.Sorted(maps.Keys(stored)) {
		decoded, err := decodePart(stored[author], "the part of "+author, &r.state, r.Policy)
		if err != nil {
			r.Warnings.Addf(gate.WarnJournalIncomplete, "a stored part was ignored: %v", err)
			continue
		}
		r.parts[author] = decoded
		entries = append(entries, decoded.entries...)
	}
	if r.history, err = history.New(&r.state, r.Policy, p, entries); err != nil {
		return err
	}
	if len(r.history.Damage) > 0 && len(ownDamage) == 0 {
		r.Warnings.Addf(gate.WarnJournalIncomplete, "an entry of a stored part was ignored: %v", r.history.Damage[0])
		r.history.Damage = nil
	}
	return nil
}

const adviceToRestoreAgain = "The operators must restore the cluster again, from a snapshot, which closes the policies"

// readLostHistory is for a policy that the cluster lacks. The creation that a journal has may also never have arrived.
func (r *policyRepair) readLostHistory() (err error) {
	if r.history, err = history.New(&r.state, r.Policy, nil, r.entries); err != nil {
		return err
	}
	wasApplied := slices.ContainsFunc(r.entries, func(e journal.Entry) bool { return e.Done })
	mayBeLost := slices.ContainsFunc(r.state.Losses, func(l api.LossyRecovery) bool {
		return slices.ContainsFunc(r.entries, func(e journal.Entry) bool { return e.Statement != "" && e.Epoch < l.Epoch })
	})
	creation, err := govern.Parse([]byte(r.history.Creation().Statement))
	if err != nil {
		return err
	}
	beginsClosed := mayBeLost && creation.Epoch < r.state.Losses[len(r.state.Losses)-1].Epoch
	r.isLeftOut = r.answers.Skip[r.Policy] || (!beginsClosed && !wasApplied)
	if !beginsClosed && !r.isLeftOut {
		return errors.New("the cluster lacks this policy, but knows of no loss, so it would release keys to the builds of its first document.\n" +
			adviceToRestoreAgain)
	}
	return nil
}

// readStanding is for a policy that the cluster does not list for the keys.
func (r *policyRepair) readStanding(ctx context.Context) error {
	standing, err := gate.StandingOf(ctx, r.view, r.Policy)
	r.Closed, r.Unconfirmed, r.options.ConfirmedEpoch = standing.Closed, standing.Unconfirmed, standing.ConfirmedEpoch
	return connect.Unreached(err)
}

// readLoss asks whether another policy has taken the name, and whether --all-started is missing.
func (r *policyRepair) readLoss(ctx context.Context) (err error) {
	r.NameTaken = gate.Reference(ctx, r.view, r.Name, r.Policy) != r.Name
	r.loss, err = gate.OpenLoss(ctx, r.view, r.Policy)
	r.AwaitsAllStarted = r.loss.To > 0
	return err
}

// readUsage reads the holders of the policy's keys: the stores, disks and programs that need them. Only approvers may.
func (r *policyRepair) readUsage(ctx context.Context) (err error) {
	at := slices.IndexFunc(r.signers, r.isApprover)
	if at < 0 {
		return nil
	}
	request := api.UsageRequest{Policy: r.Policy}
	if request.Statement, request.Signature, err = r.signRead(ctx, r.signers[at]); err != nil {
		return err
	}
	request.Document, err = json.Marshal(r.history.Plan(r.options).Document)
	if err != nil {
		return err
	}
	return r.request(ctx, func(ctx context.Context) error {
		usage, err := r.view.Client.Usage(ctx, request)
		r.options.Usage = &usage
		return connect.Unreached(err)
	})
}

// readSecrets lists the stored secrets, if there is anything to compare them with. A key that only a lost step adds may not list
// them, but it is not asked for its word before that step either.
func (r *policyRepair) readSecrets(ctx context.Context) (err error) {
	at := slices.IndexFunc(r.signers, func(k *signer) bool { return r.isApprover(k) || r.isWriter(k) })
	if at < 0 {
		return nil
	}
	mayContradict := func(k *signer) bool { return r.progressOf(k.Key).Awaited || !r.isInformed(k) }
	if !r.history.MayLackSecrets() && !slices.ContainsFunc(r.signers, mayContradict) {
		return nil
	}
	request := api.SecretListRequest{Constraint: "POLICY:" + r.Policy.String()}
	if request.Statement, request.Signature, err = r.signRead(ctx, r.signers[at]); err != nil {
		return err
	}
	return r.request(ctx, func(ctx context.Context) error {
		list, err := r.view.Client.Secrets(ctx, request)
		r.secrets = append([]api.SecretInfo{}, list.Secrets...)
		return connect.Unreached(err)
	})
}

// hasUnrecordedSecret reports whether the key has stored a secret that its journal does not know.
func (r *policyRepair) hasUnrecordedSecret(k *signer, own []journal.Entry) bool {
	return slices.ContainsFunc(r.secrets, func(info api.SecretInfo) bool {
		return slices.Contains(info.Writers, k.Fingerprint()) && !slices.ContainsFunc(own, func(e journal.Entry) bool {
			st, err := govern.ParseSecret([]byte(e.Secret))
			return err == nil && st.Policy == r.Policy && st.Secret == info.Name && st.Version == info.Version
		})
	})
}

func (r *policyRepair) isApprover(k *signer) bool {
	return r.history.Exists && gate.IsApprover(r.history.State().Document, k.Key)
}

func (r *policyRepair) isWriter(k *signer) bool {
	return r.history.Exists && r.history.State().Document.IsWriter(k.Wire)
}

// concerns reports whether the key has a role in the policy, or a lost change gives it one.
func (r *policyRepair) concerns(k *signer) bool {
	if r.isApprover(k) || r.isWriter(k) {
		return true
	}
	d := r.history.Plan(r.options).Document
	return gate.IsApprover(d, k.Key) || d.IsWriter(k.Wire)
}

// plan decides what the signers sign for the policy, and puts that into the report with the open questions and tasks.
func (r *policyRepair) plan(ctx context.Context) error {
	h := r.history
	if h.Exists && r.Closed && slices.ContainsFunc(r.signers, func(k *signer) bool { return h.ShowsReusedEpoch(r.ownJournal(k).entries) }) {
		return fmt.Errorf("your journal has a statement of epoch %d that the cluster lacks, so a restore has opened that epoch for a second time.\n%s",
			r.state.Epoch, adviceToRestoreAgain)
	}
	p := r.askQuestions(ctx)
	r.document = p.Document
	if r.secrets != nil {
		r.addSecretTasks(ctx)
	}
	if err := r.checkDamage(h.Damage); err != nil {
		return err
	}
	r.Tasks = append(r.Tasks, r.withoutSkipped(append(p.Tasks, r.reportedRefusals(h.Policy, p)...))...)
	r.Questions = describeSteps(p.Questions)
	if !h.Exists {
		r.Steps = describeSteps(p.Steps)
		r.hasStopped = true // recreateLost has done what can be done
		return nil
	}

	r.addAcceptanceTasks(ctx)
	steps, err := r.completeChain(p)
	if err != nil {
		return err
	}
	r.warnOfRemovedWriters()
	lastDay, _ := admin.LastDay(r.signingDay(), "") // the default cannot fail
	if err := h.Link(steps, r.cluster.Now(), lastDay); err != nil {
		return err
	}
	if err := r.passGate(steps); err != nil {
		r.showPlan()
		return err
	}
	isIdle := len(r.Steps)+len(r.Questions)+len(r.Tasks) == 0 && !r.Unconfirmed && r.progress.ID.IsZero()
	r.isLeftOut = isIdle && !r.isNamed() && !r.seen[r.Policy] && !r.allStarted && len(r.newRepeats()) == 0
	if !r.shouldSign() {
		return nil
	}
	return r.checkUnsafeFlags(p)
}

// checkUnsafeFlags refuses a chain with a risk that the command line has not accepted.
func (r *policyRepair) checkUnsafeFlags(p *history.Plan) error {
	if !r.handoverUnsafe && (slices.ContainsFunc(r.steps, history.Step.ExceedsJournal) || (r.Closed && r.current != nil && p.PermitsMore)) {
		r.showPlan()
		return fmt.Errorf("nothing was signed: repeating a lost handover would allow a revoked build or a disabled key version, or replace a key that is in use.\n"+
			"Give up the handover and its data with --skip, or accept that:\n  %s", r.repairCommand(r.keyFlags(), "--handover-unsafe"))
	}
	retires := slices.ContainsFunc(r.steps, func(step history.Step) bool { return step.Kind == govern.RetireKeys })
	if retires && !r.loseDataUnsafe {
		r.showPlan()
		id := shortID(p.Retirement.ID)
		return fmt.Errorf("the retirement was not signed: it would destroy the key versions up to %d for good, and no holder stops it.\n"+
			"Give it up with --skip %s, or accept that:\n  %s",
			p.Retirement.Counter, id, r.repairCommand(r.keyFlags(), "--repeat", id, "--lose-data-unsafe"))
	}
	return nil
}

// addSecretTasks compares the secrets in the journals with those in the cluster, and adds a task for each lost write.
func (r *policyRepair) addSecretTasks(ctx context.Context) {
	approvers := slices.DeleteFunc(slices.Clone(r.signers), func(k *signer) bool { return !gate.IsApprover(r.document, k.Key) })
	signsAlone := uint64(len(approvers)) >= r.document.Approvers.Threshold || slices.ContainsFunc(r.signers, r.isWriter)
	tasks := r.history.LostSecrets(r.secrets, r.options, r.Unconfirmed || !r.progress.ID.IsZero())
	if len(tasks) > 0 {
		_ = r.request(ctx, r.readLoss) // only for the name
	}
	for _, task := range tasks {
		if r.NameTaken {
			task.Command = append(task.Command, "--id", r.Policy.String())
		}
		task.UserFlags = append(task.UserFlags, r.keyFlags()...)
		if !signsAlone {
			task.UserFlags = append(task.UserFlags, "--out", requestFile(r.reference()+"/"+task.Name))
		}
		r.Tasks = append(r.Tasks, task)
	}
}

// completeChain returns the plan's steps, followed by those that flags ask for, and by a retirement. If the signers can then declare
// the policy current, it ends with a reopening. Nobody signs that statement, but the list stands for it.
func (r *policyRepair) completeChain(p *history.Plan) ([]history.Step, error) {
	steps := p.Steps
	if len(r.revoke) > 0 {
		d, err := r.withoutRevoked()
		if err != nil {
			return nil, err
		}
		if len(d.Allow) < len(r.document.Allow) {
			steps = append(steps, history.Step{Statement: govern.Statement{Kind: govern.Change, Document: d}, Before: r.document})
			r.document = d
		}
	}
	for _, text := range r.moves {
		move, _ := parseMove(text) // flags.check has accepted it
		if answersReport := r.answerConflict(move.Holders); !answersReport && r.history.HasMoved(&move) {
			continue
		}
		// Usage is nil unless an approver runs the command, and only an approver can sign the move.
		if usage := r.options.Usage; usage != nil {
			if err := admin.CheckFunctionKeys(&move, usage.Holders); err != nil {
				return nil, err
			}
		}
		steps = append(steps, history.Step{Statement: move, Before: r.document})
	}

	if r.allStarted && r.AwaitsAllStarted {
		if err := r.checkAllStarted(len(p.Steps) > 0); err != nil {
			return nil, err
		}
		// --all-started is expressed as a move of the placeholder for the lost holders.
		end := govern.Statement{Kind: govern.MoveHolders, Holders: history.LostHolders, Counter: r.history.Policy.Counter}
		steps = append(steps, history.Step{Statement: end, Before: r.document})
	}
	if p.Retirement != nil && !r.Unconfirmed && len(p.Steps) == 0 {
		steps = append(steps, *p.Retirement)
	} else if p.Retirement != nil {
		r.Questions = append(r.Questions, describeSteps([]history.Step{*p.Retirement})...)
	}
	if r.mayReopen(p) {
		steps = append(steps, history.Step{Statement: govern.Statement{Kind: govern.Reopen}, Before: r.document})
	}
	return steps, nil
}

// mayReopen reports whether the document after the plan's steps is the intended one. Other tasks do not delay the reopening:
// a lost handover needs a running build, and a lost secret cannot be stored before.
func (r *policyRepair) mayReopen(p *history.Plan) bool {
	awaitsHandover := slices.ContainsFunc(p.Tasks, func(t history.Task) bool { return t.Kind == "handover" })
	conflicts := slices.ContainsFunc(p.Tasks, func(t history.Task) bool { return t.Kind == "document" }) || (p.PermitsMore && !awaitsHandover)
	return r.Unconfirmed && !conflicts && !r.hasOpenQuestions()
}

// withoutRevoked returns the repaired document without the builds of --revoke. A closed policy takes no 'policy revoke'.
func (r *policyRepair) withoutRevoked() (*govern.Document, error) {
	d := *r.document
	for _, label := range r.revoke {
		selects := func(entry govern.Alternative) bool { return entry.Name == label || buildmatch.ID(entry) == label }
		wasAllowed := func(d *govern.Document) bool { return slices.ContainsFunc(d.Allow, selects) }
		if label == "" || !slices.ContainsFunc(r.history.Documents(), wasAllowed) {
			return nil, fmt.Errorf("--revoke %q: no build has had this name or id; see 'claviger policy show %s'", label, r.reference())
		}
		d.Allow = slices.DeleteFunc(slices.Clone(d.Allow), admin.OnEveryFirmware(label, selects, r.document, r.history.Documents()))
	}
	return d.Normal()
}

// answerConflict removes the tasks that a move of a holder resolves, and reports whether there were any.
func (r *policyRepair) answerConflict(holder string) bool {
	tasks := len(r.Tasks)
	r.Tasks = slices.DeleteFunc(r.Tasks, func(t history.Task) bool { return t.Kind == "conflict" && t.Name == holder })
	r.ambiguous = slices.DeleteFunc(r.ambiguous, func(name string) bool { return name == holder })
	return len(r.Tasks) < tasks
}

func parseMove(text string) (govern.Statement, error) {
	at := strings.LastIndexByte(text, '=') // -1 if there is none; the holder is then empty, which is refused below
	version, ok := parseVersion(text[at+1:])
	st := govern.Statement{Kind: govern.MoveHolders, Holders: text[:max(at, 0)], Generation: version.Generation, Counter: version.Counter}
	if _, err := api.ParseHolder(st.Holders); err != nil || !ok {
		return st, cli.Usagef("--move %q: use the holder and the version of its data, as in program:db=2", text)
	}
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
func (r *policyRepair) checkAllStarted(lacksStatements bool) error {
	switch {
	case lacksStatements || r.Unconfirmed || r.isUnfinished():
		return errors.New("it is too early for --all-started: some workloads get their keys only after the repair.\n" +
			"Finish that without --all-started, and then start every workload")
	case len(r.ambiguous) > 0:
		return fmt.Errorf("it is too early for --all-started: the version of %s is unknown, so it could get another key.\n"+
			"Run the command without --all-started to see the possible versions, and choose one with --move", strings.Join(r.ambiguous, ", "))
	}
	return nil
}

// lacksSignature reports whether a step needs the key.
func lacksSignature(step history.Step, k *signer) bool {
	return gate.IsApprover(step.Before, k.Key) && step.Signatures[string(k.Wire)] == nil
}

// signSteps signs each step with the keys that it needs, and records the signatures in their journals.
func (r *policyRepair) signSteps(ctx context.Context) (offline error) {
	for _, k := range r.informed {
		var signed []journal.Entry
		for i, step := range r.steps {
			if !lacksSignature(step, k) {
				continue
			}
			cleared, err := r.verdicts[i].Clearance()
			if err != nil {
				return err
			}
			signature, err := r.sign(ctx, k, cleared)
			if errors.Is(err, errOffline) {
				offline = err
				continue
			}
			if err != nil {
				return err
			}
			step.Signatures[string(k.Wire)] = signature
			signed = append(signed, r.entryOf(step, signaturesOf(step)...))
		}
		if err := journal.Record([]string{r.ownJournal(k).path}, signed...); err != nil {
			return err
		}
	}
	return offline
}

func (r *policyRepair) entryOf(step history.Step, signatures ...[]byte) journal.Entry {
	return journal.At(&r.state, r.cluster.Now()).Signed(&r.state, r.history.Policy, string(step.Text), signatures)
}

func signaturesOf(step history.Step) (signatures [][]byte) {
	for _, key := range slices.Sorted(maps.Keys(step.Signatures)) {
		signatures = append(signatures, step.Signatures[key])
	}
	return signatures
}

// submitSteps sends the steps in order, as far as they have enough signatures. A closed policy keeps the others in the approvers'
// parts. In an open one, the next step waits as an ordinary proposal.
func (r *policyRepair) submitSteps(ctx context.Context) error {
	if len(r.steps) == 0 || len(r.informed) == 0 {
		return nil
	}
	var paths []string
	for _, k := range r.informed {
		paths = append(paths, r.ownJournal(k).path)
	}
	at := journal.At(&r.state, r.cluster.Now())
	var failed error
	for i, step := range r.steps {
		r.Steps[i].Missing = r.missing(step)
		isNext := failed == nil && r.appliedSteps() == i
		if !isNext || (r.Steps[i].Missing > 0 && (r.Closed || r.isProposed(step))) {
			continue
		}
		failed = r.request(ctx, func(ctx context.Context) error {
			reply, err := r.view.Client.Govern(ctx, api.StatementRequest{Statement: string(step.Text), Signatures: signaturesOf(step)})
			if err != nil {
				return r.explainFailure(ctx, i, err)
			}
			r.Steps[i].Done, r.Steps[i].Missing, at.Index = reply.Done, int(reply.Missing), reply.Index
			return nil
		})
	}
	if r.appliedSteps() > 0 { // also after a failure
		_ = r.request(ctx, func(ctx context.Context) error {
			admin.SaveHistory(ctx, r.s, r.view, paths, at, r.Policy)
			return nil
		})
	}
	return failed
}

// isProposed reports whether the cluster has all signatures of a step that the command knows.
func (r *policyRepair) isProposed(step history.Step) bool {
	return len(step.Signatures) == 0 || slices.ContainsFunc(r.history.Policy.Open, func(open api.PolicyProposal) bool {
		return open.Statement == string(step.Text) && len(open.Signatures) >= len(step.Signatures)
	})
}

// errOvertaken means that another approver's command has changed the policy during this pass.
var errOvertaken = errors.New("it has changed meanwhile")

func (r *policyRepair) explainFailure(ctx context.Context, i int, err error) error {
	if now, _ := admin.Find(ctx, r.view, r.Policy.String()); now != nil && now.Last != r.steps[i].After {
		return errOvertaken
	}
	advice := "Run the command again: it continues with what is still missing"
	if id := r.steps[i].ID; journal.IsRefusal(err) && !id.IsZero() {
		advice += ". If it is still refused, skip this step with --skip " + shortID(id)
	}
	return fmt.Errorf("step %d of %d (%s) failed: %w\n%s", i+1, len(r.steps), r.steps[i].Kind, connect.Unreached(err), advice)
}

// partOf returns what the key should store for the other approvers, or nil.
func (r *policyRepair) partOf(k *signer) []byte {
	if known := r.progressOf(k.Key); !r.Unconfirmed || !known.Approver || known.Excused {
		return nil
	}
	var signed []journal.Entry
	for _, step := range r.steps[r.appliedSteps():] {
		if signature := step.Signatures[string(k.Wire)]; signature != nil {
			e := r.entryOf(step, signature)
			e.Time, e.LogSize = time.Time{}, 0 // an offline key must see the same part again
			signed = append(signed, e)
		}
	}
	evidence := r.history.Evidence(r.options, len(r.steps)+len(r.Questions) > 0)
	for _, e := range r.entries {
		isLost := func(t history.Task) bool { return t.ID == govern.Hash([]byte(e.Secret)) }
		if e.Secret != "" && slices.ContainsFunc(r.Tasks, isLost) {
			evidence = append(evidence, e)
		}
	}
	header := journal.Entry{Cluster: r.state.ClusterID, Policy: r.Policy}
	return nextPart(header, k.Fingerprint(), r.parts, signed, evidence, api.MaxRepairPart)
}
