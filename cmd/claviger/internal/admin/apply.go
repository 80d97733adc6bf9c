package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// ApplyOptions says what Session.Apply may do. With the zero value, it only plans.
type ApplyOptions struct {
	Sign   bool
	Create bool     // create the policies that the cluster does not have
	Only   []string // if not empty, sign only the statements with these hashes
}

// Outcome is the result of applying one document: a plan, or an error.
type Outcome struct {
	Plan *Plan
	Err  error
}

// Apply plans the changes that put documents in force, and then signs them. It returns an outcome for each document, because
// policies succeed or fail separately. Its own error means that the cluster was not reached.
func (s *Session) Apply(ctx context.Context, documents []*govern.Document, options ApplyOptions) ([]Outcome, error) {
	release, err := s.reader.shareConnection(ctx)
	if err != nil {
		return nil, withCode(err)
	}
	defer release()

	// Once the cluster has stopped answering, do not wait out a timeout for each remaining policy.
	var outage error
	try := func(step func() (*Plan, error)) Outcome {
		if outage != nil {
			return Outcome{Err: outage}
		}
		p, err := step()
		if errors.Is(err, context.DeadlineExceeded) {
			outage = errorf(CodeUnavailable, "skipped, because the cluster has stopped answering")
		}
		if err != nil {
			return Outcome{Err: err}
		}
		return Outcome{Plan: p}
	}

	outcomes := make([]Outcome, len(documents))
	for i, d := range documents {
		outcomes[i] = try(func() (*Plan, error) { return s.Plan(ctx, fromCheckout(d, options.Create)) })
	}
	for i, planned := range outcomes {
		if planned.Err == nil && options.signs(planned.Plan) {
			outcomes[i] = try(func() (*Plan, error) { return s.addMissingApprovals(ctx, planned.Plan) })
		}
	}
	return outcomes, nil
}

func (o ApplyOptions) signs(p *Plan) bool {
	isReviewed := len(o.Only) == 0 || slices.Contains(o.Only, p.Statement)
	return o.Sign && isReviewed && !p.IsDone()
}

// CheckReviewed returns an error if one of the hashes is neither in the outcomes' plans nor in their policies' histories.
func CheckReviewed(hashes []string, outcomes []Outcome) error {
	known := map[string]bool{}
	for _, o := range outcomes {
		if o.Err != nil {
			continue
		}
		known[o.Plan.Statement] = true
		if o.Plan.Current != nil {
			for _, step := range o.Plan.Current.Steps {
				known[govern.Hash([]byte(step.Statement)).String()] = true
			}
		}
	}
	unknown := slices.DeleteFunc(slices.Clone(hashes), func(hash string) bool { return known[hash] })
	if len(unknown) == 0 {
		return nil
	}
	return errorf(CodeStale, "these statements were refused, or are no longer in the plan: %s.\n"+
		"Pass the --expires of the plan that you reviewed. If a file or a policy has changed since, review the new plan", strings.Join(unknown, ", "))
}

// addMissingApprovals signs with those keys that approve the policy, and have not signed the statement yet.
func (s *Session) addMissingApprovals(ctx context.Context, p *Plan) (*Plan, error) {
	if p.Parsed.Kind == govern.Create {
		return s.approveWith(ctx, p, s.keys)
	}
	var proposal waitingProposal
	if open := p.proposal(); open != nil {
		signers, err := signersOf(p.Text, open.Signatures)
		if err != nil {
			return nil, err
		}
		proposal.signers = signers
	}

	var keys []string
	hasSigned := false
	for _, file := range s.keys {
		key, known := publicKeyOf(file)
		if known && proposal.isSignedBy(key) {
			hasSigned = true
		} else if !known || isApprover(p.InForce, key) {
			keys = append(keys, file)
		}
	}
	switch {
	case len(keys) > 0:
		return s.approveWith(ctx, p, keys)
	case hasSigned:
		return p, nil
	}
	return nil, errorf(CodeNotAuthorized, "%s differs from its file, but no --key is one of its approvers", p.Name)
}

// fromCheckout is like Propose, for a file that may be outdated and that a job signs unattended.
func fromCheckout(d *govern.Document, mayCreate bool) Change {
	return func(ctx context.Context, s *Session, v *connect.View) (*govern.Statement, []string, error) {
		// 1. A missing policy may have been lost. Creating it from today's file would give it another id, and so other keys.
		p, events, err := Inspect(ctx, v, d.Policy)
		if Code(err) == CodeNotFound {
			if mayCreate {
				return draftCreation(v, d, false)
			}
			return nil, nil, errorf(CodeNotFound, "the cluster has no policy %s.\nIf it is new, add --create. If a recovery has lost it, use 'claviger repair'", d.Policy)
		}
		if err != nil {
			return nil, nil, err
		}

		// 2. Until a repair, the history may lack revocations. So not even an equal file counts as being in force.
		if err := s.checkRepaired(ctx, v, &p); err != nil {
			return nil, nil, err
		}
		st, says, err := s.draftReplacement(v, &p, events, d)
		if err != nil {
			return nil, nil, err
		}

		// 3. The file may predate an emergency revocation.
		remarks, err := checkNotOutdated(slices.Concat(s.journalHistory(v, &p), events), d)
		if err != nil {
			return nil, nil, err
		}
		if forgotten := p.Accepted - uint64(len(events)); forgotten > 0 {
			remarks = append(remarks, fmt.Sprintf("WARNING: the cluster no longer stores %s. Check that this restores nothing that was removed then",
				cli.Count(forgotten, "older statement")))
		}

		// 4. After a commit and its revert, the cluster would refuse the first statement as withdrawn.
		return st, append(says, remarks...), s.avoidReplacedStatements(v, st)
	}
}

func (s *Session) checkRepaired(ctx context.Context, v *connect.View, p *api.Policy) error {
	if p.Epoch != v.Now.Epoch {
		return errorf(CodeStale, "the cluster was recovered while this command ran. Run it again")
	}
	if s.journalIsAhead(v, p) {
		return journalAheadError(p.Name)
	}
	unconfirmed, err := awaitsConfirmation(ctx, v, p.ID)
	if err != nil {
		return err
	}
	if unconfirmed {
		return errorf(CodeUnconfirmed, "a recovery may have lost changes of %s.\nIts approvers must first confirm it with 'claviger repair'", p.Name)
	}
	return nil
}

// journalHistory returns the applied statements that the journals have, if the cluster has dropped some of a policy's history.
// They are not verified, so they may only be a reason to refuse.
func (s *Session) journalHistory(v *connect.View, p *api.Policy) (history []govern.Event) {
	if p.Accepted == uint64(len(p.Steps)) {
		return nil
	}
	for _, e := range s.journalEntries(v) {
		if e.Policy != p.ID || !e.Done {
			continue
		}
		if st, err := govern.Parse([]byte(e.Statement)); err == nil {
			history = append(history, govern.Event{Statement: st})
		}
	}
	return history
}

// checkNotOutdated refuses a document that brings back something that the history has removed. An earlier document that only
// removes things gets a remark instead, because reverting a commit is a usual way to revoke a build.
func checkNotOutdated(history []govern.Event, d *govern.Document) (remarks []string, err error) {
	current := govern.InForce(history)
	restored := warnOfRevokedBuilds(history, d)
	if len(restored) == 0 {
		restored = warnOfFormerEntries(history, d)
	}
	restored = append(restored, warnOfRemovedSigners(history, d)...)

	isEarlier := slices.ContainsFunc(history, func(e govern.Event) bool { return SameDocument(e.Document, d) })
	if len(restored) == 0 && restoresSetting(history, d) {
		restored = govern.Differences(current, d)
	}
	if len(restored) > 0 {
		return nil, errorf(CodeOutdated, "the file would undo a later change of %s:\n%s\n"+
			"Update your checkout, or copy the output of 'claviger policy show %[1]s --document' into the file. To undo that change on purpose, use 'claviger policy propose'",
			d.Policy, strings.ReplaceAll(strings.Join(restored, "\n"), "WARNING: ", ""))
	}
	if isEarlier {
		remarks = append(remarks, "WARNING: the file equals an earlier version of the policy. Check that your checkout is up to date")
	}
	return remarks, nil
}

// restoresSetting reports whether d changes a setting back to an earlier value. It compares each setting separately, because an
// outdated file may have new edits too, such as the next release's build.
func restoresSetting(history []govern.Event, d *govern.Document) bool {
	current := settingsOf(govern.InForce(history))
	for i, value := range settingsOf(d) {
		hadValue := func(e govern.Event) bool { return e.Document != nil && settingsOf(e.Document)[i] == value }
		if value != current[i] && slices.ContainsFunc(history, hadValue) {
			return true
		}
	}
	return false
}

// settingsOf returns what a change can reverse in a document, apart from its builds, approvers and writers.
func settingsOf(d *govern.Document) []string {
	return []string{jsonText(d.Approvers.Threshold), jsonText(d.Keys), d.Freshness, jsonText(d.Limits), jsonText(d.Certificates)}
}

// warnOfFormerEntries finds the entries that d restores although they were removed or edited, for example to require newer firmware.
func warnOfFormerEntries(history []govern.Event, d *govern.Document) (says []string) {
	for _, entry := range entriesNotIn(d.Allow, govern.InForce(history).Allow) {
		if slices.ContainsFunc(history, func(e govern.Event) bool { return e.Document != nil && hasEntry(e.Document.Allow, entry) }) {
			says = append(says, "this restores an entry that was removed or edited: "+entry.String())
		}
	}
	return says
}

// avoidReplacedStatements postpones the expiry of st until it is no statement that the signer has replaced by another proposal.
// It leaves a rejected statement as it is, so that the cluster refuses it.
func (s *Session) avoidReplacedStatements(v *connect.View, st *govern.Statement) error {
	day, err := time.Parse(time.DateOnly, st.Expires)
	if err != nil {
		return err
	}
	for {
		text, err := st.Marshal()
		if err != nil {
			return err
		}
		if !s.hasReplaced(v, st.Policy, string(text)) || s.hasRejected(v, st.Policy, govern.Hash(text).String()) {
			return nil
		}
		day = day.AddDate(0, 0, 1)
		st.Expires = day.Format(time.DateOnly)
	}
}

// hasReplaced reports whether the journals have a statement, and after it another one that the cluster has not refused.
func (s *Session) hasReplaced(v *connect.View, policy api.ID, text string) bool {
	signed := false
	later := map[string]bool{}
	for _, e := range s.journalEntries(v) {
		switch {
		case e.Policy != policy || e.Done || e.Statement == "":
		case e.Statement == text:
			signed = true
		case e.Refused:
			delete(later, e.Statement)
		case signed:
			later[e.Statement] = true
		}
	}
	return len(later) > 0
}
