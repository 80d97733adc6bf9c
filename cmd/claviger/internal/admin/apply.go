package admin

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// ApplyOptions says what Session.Apply may do. With the zero value, it only plans.
type ApplyOptions struct {
	Sign   bool
	DryRun bool     // also show the differences of a policy that awaits its repair; it excludes Sign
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
	s.dryRun = options.DryRun

	batch := &policyBatch{outcomes: make([]Outcome, len(documents))}
	var planning, signing []policyStep
	for i, d := range documents {
		plan := func() (*Plan, error) { return s.planFrom(ctx, gate.FromFile, fromCheckout(d, options.Create)) }
		planning = append(planning, policyStep{i, plan})
	}
	batch.runAll(planning)

	for i, planned := range batch.outcomes {
		p := planned.Plan
		switch {
		case planned.Err != nil || !options.signs(p):
		case !p.IsDone():
			signing = append(signing, policyStep{i, func() (*Plan, error) { return s.addMissingApprovals(ctx, p) }})
		case len(p.reverted) > 0:
			signing = append(signing, policyStep{i, func() (*Plan, error) { return s.withdrawReverted(ctx, p) }})
		default:
			batch.runStep(policyStep{i, func() (*Plan, error) { return s.keepHistory(ctx, p) }})
		}
	}
	batch.runAll(signing)
	return batch.outcomes, nil
}

func (o ApplyOptions) signs(p *Plan) bool {
	isReviewed := len(o.Only) == 0 || slices.Contains(o.Only, p.Statement)
	return o.Sign && isReviewed
}

// keepHistory saves the history of a policy that needs no change. The journal of a job thus has every applied statement, also
// those that others have signed.
func (s *Session) keepHistory(ctx context.Context, p *Plan) (*Plan, error) {
	return p, s.reader.withView(ctx, func(_ context.Context, v *connect.View) error {
		s.saveHistory(v, journal.At(&v.Now, v.Target.Now()), p.Current)
		return nil
	})
}

// withdrawReverted withdraws what the session's keys have proposed from a file that now equals the policy. Otherwise an
// approver with an outdated checkout could still complete the reverted change.
func (s *Session) withdrawReverted(ctx context.Context, p *Plan) (*Plan, error) {
	var withdrawn gate.Warnings
	for _, hash := range p.reverted {
		rejection, err := s.planFrom(ctx, gate.FromFile, Rejection(p.Policy, hash.String()))
		if err != nil {
			return nil, err
		}
		if !rejection.IsDone() {
			if _, err := s.addMissingApprovals(ctx, rejection); err != nil {
				return nil, err
			}
		}
		withdrawn.Addf(gate.WarnProposalWithdrawn, "your proposal %s was withdrawn, because the file no longer has its change", hash)
	}
	p, err := s.planFrom(ctx, gate.FromFile, Propose(p.InForce, p.Policy))
	if err != nil {
		return nil, err
	}
	p.Warnings.Add(withdrawn...)
	return p, nil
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
	var keys []string
	hasSigned := false
	for _, file := range s.keys {
		key, err := gate.ReadPublicKey(file)
		known := err == nil
		if known && p.IsSignedBy(key) {
			hasSigned = true
		} else if !known || gate.IsApprover(p.InForce, key) {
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
	return func(ctx context.Context, s *Session, v *connect.View) (*Draft, error) {
		// A missing policy may have been lost. Creating it from today's file would give it another id, and so other keys.
		p, events, err := Inspect(ctx, v, d.Policy)
		if Code(err) == CodeNotFound {
			if mayCreate {
				return draftCreation(v, d, Undeclared)
			}
			return nil, errorf(CodeNotFound, "the cluster has no policy %s.\nIf it is new, add --create. If a recovery has lost it, use 'claviger repair'", d.Policy)
		}
		if err != nil {
			return nil, err
		}
		draft, err := s.draftReplacement(v, &p, events, d)
		if err != nil {
			return nil, err
		}
		// After a commit and its revert, the cluster would refuse the first statement as withdrawn.
		return draft, s.avoidReplacedStatements(v, draft.Statement)
	}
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
