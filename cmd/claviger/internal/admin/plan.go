package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Change drafts a statement from the cluster's present state, and describes it. If there is nothing to change, it returns the
// result of AlreadySo as its error.
type Change func(context.Context, *Session, *connect.View) (st *govern.Statement, says []string, err error)

// State says how far a plan has come.
type State string

// The states of a plan.
const (
	Planned   State = "planned" // the cluster has no signature for the statement
	Waiting   State = "waiting" // it needs more approvals
	Applied   State = "applied"
	Unchanged State = "unchanged" // the policy already is as requested, so there is no statement
)

// Plan is a statement about a policy, with everything that its signer should see.
type Plan struct {
	Policy    string           `json:"policy,omitempty"` // its id
	Name      string           `json:"name"`
	Kind      string           `json:"kind"`
	Statement string           `json:"statement,omitempty"` // its hash
	State     State            `json:"state"`
	Expires   string           `json:"expires,omitempty"`
	Document  *govern.Document `json:"document,omitempty"`

	Says            []string            `json:"says"`
	Loses           []api.PolicyWitness `json:"loses"`                      // among the workloads that the nodes have seen since they started
	LosesIncomplete bool                `json:"loses_incomplete,omitempty"` // Says has the reason
	Ends            []Ending            `json:"ends"`                       // the proposals that end, at the latest when this statement is applied
	Warnings        []string            `json:"warnings"`

	Signed      []string `json:"signed,omitempty"`      // fingerprints of the keys that have just signed
	Missing     uint64   `json:"missing,omitempty"`     // the number of signatures that a waiting statement needs
	Unconfirmed bool     `json:"unconfirmed,omitempty"` // the statement has created a policy that awaits a confirmation

	Text      []byte            `json:"-"` // the bytes to sign
	Parsed    *govern.Statement `json:"-"` // nil if the state is Unchanged
	Current   *api.Policy       `json:"-"` // as last read; nil if it does not exist
	InForce   *govern.Document  `json:"-"` // the document of Current
	Reference string            `json:"-"` // how a command names the policy: by its id if another policy has its name

	epoch uint64 // in which it was planned
}

// IsDone reports whether nothing is left to sign.
func (p *Plan) IsDone() bool { return p.State == Applied || p.State == Unchanged }

func newPlan(name string, kind govern.Kind, says []string) *Plan {
	return &Plan{
		Name:      name,
		Reference: name,
		Kind:      string(kind),
		State:     Planned,
		Says:      append([]string{}, says...),
		Loses:     []api.PolicyWitness{},
		Ends:      []Ending{},
		Warnings:  []string{},
	}
}

// PlanOf returns the plan of a finished statement, without asking the cluster about its effects.
func PlanOf(st *govern.Statement, says []string) (*Plan, error) {
	p := newPlan(st.Subject(), st.Kind, says)
	if err := p.setStatement(st); err != nil {
		return nil, err
	}
	return p, nil
}

func (p *Plan) setStatement(st *govern.Statement) error {
	text, err := st.Marshal()
	if err != nil {
		return err
	}
	// A node of an earlier release may have accepted a document that allows more than its description says.
	if st.Document != nil {
		if err := st.Document.Check(); err != nil {
			return fmt.Errorf("nothing was signed, and nobody should sign statement %s: %w", govern.Hash(text), err)
		}
	}
	p.Text = text
	p.Parsed = st
	p.Statement = govern.Hash(text).String()
	p.Expires = st.Expires
	p.Document = st.Document
	if !st.Policy.IsZero() {
		p.Policy = st.Policy.String()
	}
	return nil
}

// alreadySo carries the plan of a change that needs no statement.
type alreadySo struct{ plan *Plan }

func (e alreadySo) Error() string { return strings.Join(e.plan.Says, "; ") }

// AlreadySo is what a Change returns if the policy already is as requested. Session.Plan turns it into a success.
func AlreadySo(kind govern.Kind, policy *api.Policy, history []govern.Event, says ...string) error {
	p := newPlan(policy.Name, kind, says)
	p.State = Unchanged
	p.Policy = policy.ID.String()
	p.Current = policy
	p.InForce = govern.InForce(history)
	return alreadySo{p}
}

// Plan drafts a change, checks it and finds its effects. It changes nothing, and signs at most a read request.
func (s *Session) Plan(ctx context.Context, change Change) (*Plan, error) {
	var p *Plan
	err := s.reader.withView(ctx, func(ctx context.Context, v *connect.View) error {
		st, says, err := change(ctx, s, v)
		if same, ok := errors.AsType[alreadySo](err); ok {
			p = same.plan
			s.warnOfComingChanges(v, p)
			return nil
		}
		if err != nil {
			return connect.Unreached(err)
		}
		p, err = PlanOf(st, says)
		if err != nil {
			return err
		}
		return s.assess(ctx, v, p)
	})
	if err != nil {
		return nil, withCode(err)
	}
	if p.IsDone() {
		return p, nil
	}
	// These steps may ask for a passphrase, so they run outside the cluster's timeout.
	if err := s.checkFunctionKeys(ctx, p); err != nil {
		return nil, withCode(err)
	}
	s.listLosses(ctx, p)
	if p.Parsed.Kind == govern.Change && narrowsKeyRules(p.InForce, p.Document) {
		p.LosesIncomplete = true
		p.Says = append(p.Says, KeyRulesCaution)
	}
	return p, nil
}

// Describe returns only the description of a change, for a caller who does not mean to sign it.
func (s *Session) Describe(ctx context.Context, change Change) (says []string, err error) {
	err = s.reader.withView(ctx, func(ctx context.Context, v *connect.View) (err error) {
		_, says, err = change(ctx, s, v)
		return connect.Unreached(err)
	})
	if same, ok := errors.AsType[alreadySo](err); ok {
		return same.plan.Says, nil
	}
	return says, err
}

// assess checks a new plan against the waiting proposals, the journals, and the holders of the policy's keys.
func (s *Session) assess(ctx context.Context, v *connect.View, p *Plan) error {
	p.epoch = v.Now.Epoch
	if err := p.refresh(ctx, v); err != nil || p.IsDone() {
		return err
	}
	if err := p.checkNotOvertaken(v); err != nil {
		return err
	}
	if err := s.joinEqualProposal(v, p); err != nil {
		return err
	}
	if err := s.checkJournal(v, p); err != nil {
		return err
	}
	if err := p.checkWaiting(ctx, v, nil); err != nil {
		return err
	}
	effects, err := effectsOnHolders(ctx, v, p.Parsed)
	p.Says = append(p.Says, effects...)
	return connect.Unreached(err)
}

// refresh reads the policy again, and finds the state of the plan's statement.
func (p *Plan) refresh(ctx context.Context, v *connect.View) (err error) {
	p.State = Planned
	p.Missing = 0
	p.Current, err = Find(ctx, v, cmp.Or(p.Policy, p.Name))
	if err != nil || p.Current == nil {
		return err
	}
	history, err := govern.Trace(p.Current)
	if err != nil {
		return err
	}
	p.InForce = govern.InForce(history)
	hasCreatedPolicy := p.Current.ID.String() == p.Statement
	if hasCreatedPolicy || indexOfEvent(history, p.Statement) >= 0 {
		p.State = Applied
		p.Policy = p.Current.ID.String()
	} else if open := p.proposal(); open != nil {
		p.setWaiting(open)
	}
	return nil
}

func indexOfEvent(history []govern.Event, hash string) int {
	return slices.IndexFunc(history, func(e govern.Event) bool { return e.Hash.String() == hash })
}

// proposal returns the waiting proposal that has the plan's statement, or nil.
func (p *Plan) proposal() *api.PolicyProposal {
	for i, open := range p.Current.Open {
		if open.Statement == string(p.Text) {
			return &p.Current.Open[i]
		}
	}
	return nil
}

func (p *Plan) setWaiting(open *api.PolicyProposal) {
	p.State = Waiting
	p.Missing = p.InForce.Approvers.Threshold - uint64(len(open.Signatures))
}

// checkNotOvertaken refuses a plan that was made for another state of the policy.
func (p *Plan) checkNotOvertaken(v *connect.View) error {
	var cause string
	creates := p.Parsed.Kind == govern.Create
	switch {
	case p.epoch != v.Client.Epoch():
		cause = "the cluster was recovered"
	case creates && p.Current != nil:
		cause = "another policy has taken the name " + p.Name
	case !creates && (p.Current == nil || p.Current.Last != p.Parsed.After):
		cause = p.Name + " has changed"
	default:
		return nil
	}
	return errorf(CodeStale, "nothing was signed: %s since this statement was planned. Plan the change again", cause)
}

// joinEqualProposal replaces a new statement by a waiting one that differs only in its expiry. Otherwise approvers who make the
// same change on different days would open two proposals, and their signatures would never add up.
func (s *Session) joinEqualProposal(v *connect.View, p *Plan) error {
	if p.State != Planned || p.Current == nil {
		return nil
	}
	for _, open := range p.Current.Open {
		st, err := govern.Parse([]byte(open.Statement))
		if err != nil {
			return err
		}
		// An approver who has rejected a proposal can never sign it. Choosing another expiry is the way to start again.
		startsAgain := s.Expires != "" && len(open.Rejected) > 0
		if startsAgain || st.Expired(v.Target.Now()) || !hasSameEffect(*st, *p.Parsed) {
			continue
		}
		// A proposer can withdraw a proposal with all its signatures. A stolen key must not get that power over its own removal.
		signers, err := signersOf([]byte(open.Statement), open.Signatures)
		if err != nil {
			return err
		}
		staysApprover := func(key govern.Key) bool { return isApprover(cmp.Or(st.Document, p.InForce), key) }
		if !slices.ContainsFunc(signers, staysApprover) {
			continue
		}
		p.Says = append(p.Says, "this is the equal proposal that is already waiting, and is valid until "+st.Expires)
		p.setWaiting(&open)
		return p.setStatement(st)
	}
	return nil
}

func hasSameEffect(a, b govern.Statement) bool {
	if !SameDocument(a.Document, b.Document) {
		return false
	}
	a.Document = b.Document
	a.Expires = b.Expires
	return reflect.DeepEqual(a, b)
}

// warnOfComingChanges says why a policy that already is as requested may not stay so.
func (s *Session) warnOfComingChanges(v *connect.View, p *Plan) {
	if s.journalIsAhead(v, p.Current) {
		p.Warnings = append(p.Warnings, journalAheadError(p.Name).Error())
	}
	for _, open := range p.Current.Open {
		text := []byte(open.Statement)
		if st, err := govern.Parse(text); err == nil && !st.Expired(v.Target.Now()) {
			p.Warnings = append(p.Warnings, fmt.Sprintf("proposal %s is still waiting; see 'claviger policy show %s'", govern.Hash(text), p.Name))
		}
	}
}
