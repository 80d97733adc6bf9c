// Package gate makes the one check that precedes every signature for a policy or a secret. Sign accepts only a Clearance,
// and only this package can make one. DESIGN.md has the rules.
package gate

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/access"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Facts is everything on which a Gate decides.
type Facts struct {
	History     *history.History // nil before a policy's first statement
	Answers     history.Options  // the signer's decisions about lost statements
	Signers     []govern.Key     // as far as they are known
	Now         time.Time
	LossEpoch   uint64 // of the last recovery that has lost entries, or 0
	Reference   string // how a printed command names the policy
	SameCluster string // the flags with which a printed command selects the cluster

	Standing
	OwnJournals map[string][]journal.Entry // by the fingerprint of each signer; only a repair needs them
}

// Gate checks statements about one policy, as it was at one moment.
type Gate struct {
	Facts
	inForce   access.Rights
	proposals []proposal
	lostPlan  func() *history.Plan
	lostNames map[api.ID]string // without a History: the policies in the journals that a recovery may have lost
	unread    error             // why a journal is incomplete
}

// New returns the gate for facts that the caller has collected.
func New(facts Facts) (_ *Gate, err error) {
	g := &Gate{Facts: facts, lostPlan: func() *history.Plan { return &history.Plan{} }}
	if g.History == nil {
		return g, nil
	}
	g.inForce = g.History.State().Rights()
	if g.History.WasRecovered() {
		g.lostPlan = sync.OnceValue(func() *history.Plan { return g.History.Plan(g.Answers) })
	}
	g.proposals, err = readProposals(g.History.Policy, g.History.State())
	if err != nil {
		return nil, err
	}
	return g, nil
}

// Signer says who is about to sign.
type Signer struct {
	Streams  *cli.Streams
	KeyFiles []string
	Journals []string     // in addition to those of the key files
	Keys     []govern.Key // if empty, they are read from the key files
}

// Open joins a policy with the signer's journals. p is nil if the policy is about to be created. An unusable journal
// causes only a warning, because it must not prevent a revocation.
func Open(ctx context.Context, v *connect.View, p *api.Policy, by Signer) (_ *Gate, err error) {
	paths := slices.Concat(journal.Paths(by.KeyFiles...), by.Journals)
	entries, unread := journal.Statements(by.Streams, paths, v.Now.ClusterID)
	facts := Facts{Answers: history.Answers(entries), Signers: by.Keys, Now: v.Target.Now(), SameCluster: v.SameCluster}
	for _, loss := range v.Now.Losses {
		facts.LossEpoch = max(facts.LossEpoch, loss.Epoch)
	}
	if len(by.Keys) == 0 {
		facts.Signers = PublicKeys(by.KeyFiles...)
	}
	if p != nil {
		if err := facts.addPolicy(ctx, v, p, entries); err != nil {
			return nil, connect.Unreached(err)
		}
		unread = cmp.Or(unread, cmp.Or(facts.History.Damage...))
	}
	g, err := New(facts)
	if err != nil {
		return nil, err
	}
	g.unread = unread
	if p == nil {
		// An applied creation of the present epoch is lost too, if a restore has opened that epoch for a second time. Signing it again
		// would give an open policy with the same id, and without the later revocations.
		g.lostNames = history.Names(slices.DeleteFunc(entries, func(e journal.Entry) bool { return e.Epoch >= v.Now.Epoch && !e.Done }))
	}
	return g, nil
}

func (f *Facts) addPolicy(ctx context.Context, v *connect.View, p *api.Policy, entries []journal.Entry) (err error) {
	f.History, err = history.New(&v.Now, p.ID, p, entries)
	if err != nil {
		return err
	}
	f.Reference = Reference(ctx, v, p.Name, p.ID)
	f.Standing, err = StandingOf(ctx, v, p.ID)
	f.Answers.ConfirmedEpoch = f.ConfirmedEpoch
	return err
}

// Reference returns how a command names a policy: by its name, or by its id if another has taken that after a recovery.
func Reference(ctx context.Context, v *connect.View, name string, id api.ID) string {
	if v.Now.Epoch == 1 {
		return name
	}
	if named, err := v.Client.Policy(ctx, name); err == nil && named.ID != id {
		return id.String()
	}
	return name
}

// Source says where the content of a statement comes from. The zero value refuses every return of a removed right.
type Source int

// The sources of a statement.
const (
	FromFile    Source = iota // a file in a checkout, which may be outdated
	FromBuild                 // an image from such a checkout, whose secrets are stored next
	FromJournal               // a repair
	FromPerson                // somebody has named the build, the document or the proposal
)

// Request is a statement that is about to be signed.
type Request struct {
	Statement *govern.Statement // nil if the policy needs no change
	Source    Source
	Preview   bool // the statement is only shown, so a waiting proposal is no reason to refuse it
	DryRun    bool // it will not be signed at all, so neither is an unfinished repair

	// BringBack says that a person has asked for the return of what a change brings back. To name the build or the proposal
	// is not enough, because a job that runs again for an old commit does that too.
	BringBack bool

	// A repair collects the signatures of a whole chain of statements before it sends them.
	Chain     []history.Step
	Approvals map[string][]byte       // the signatures that the statement has so far, by key
	AsksFor   func(access.Right) bool // whether the signer has asked for a right with a flag or an answer
	Namesake  api.ID                  // the policy that has taken the name of the lost one that Statement creates again
}

// Verdict is the result of a check. Ends and Warnings are complete even after a refusal.
type Verdict struct {
	Ends     []Ending
	Warnings Warnings

	refusal error
	text    []byte
}

// Clearance returns the permission to sign the statement, or the reason to refuse it.
func (v *Verdict) Clearance() (Clearance, error) {
	if v.refusal != nil {
		return Clearance{}, v.refusal
	}
	return Clearance{text: v.text}, nil
}

// The codes of refusals, which package admin lists among its own.
const (
	CodeRefused              = "refused"
	CodeOutdated             = "outdated"
	CodeUnconfirmed          = "unconfirmed"
	CodeJournalAhead         = "journal_ahead"
	CodeJournalMissing       = "journal_missing"
	CodeRevocationWaiting    = "revocation_waiting"
	CodeRevocationUnfinished = "revocation_unfinished"
	CodeSigningFailed        = "signing_failed"
)

// Refusal is an error with a stable code.
type Refusal struct {
	error
	Code    string
	Removal api.ID       // the statement that the signer has yet to decide about, if any
	Right   access.Right // one that would return although nobody has asked for it, if any
}

// Reason implements cli.Reasoned.
func (r *Refusal) Reason() string { return r.Code }
func (r *Refusal) Unwrap() error  { return r.error }

func refusef(code, format string, args ...any) *Refusal {
	return &Refusal{error: fmt.Errorf(format, args...), Code: code}
}

// check is the state of one decision.
type check struct {
	*Gate
	Request
	Verdict
	kind     govern.Kind // empty for a secret, and without a statement
	after    access.State
	rights   access.Rights // of after
	gained   access.Rights // through this statement
	removals []history.Removal
}

func (c *check) refuse(reason error) { c.refusal = cmp.Or(c.refusal, reason) }

// Check decides whether the signers may sign a statement. The first reason to refuse is the one that is reported.
func (g *Gate) Check(r Request) *Verdict {
	c := g.newCheck(r)
	c.warnOfMissingRecords()
	c.checkNames()
	c.warnOfNoSpareKey()
	if c.History == nil {
		c.checkCreation()
		c.checkEntries()
		return &c.Verdict
	}
	// 1. After a loss, the cluster's state is not what the approvers have decided.
	c.checkClosed()
	c.checkRepaired()
	// 2. Nothing that was removed returns, unless somebody asks for it.
	c.checkReturns()
	// 3. Applying a statement ends all proposals, and one of them may be a revocation.
	c.checkWaiting()
	// 4. A signer who believes a build to be revoked must not give it new keys.
	c.checkUnfinished()
	// 5. No build is allowed by, or beside, an entry that gives the keys to strangers.
	c.checkEntries()
	c.warnOfRemainingRoles()
	if c.DryRun {
		c.text = nil
	}
	return &c.Verdict
}

// CheckSecret is like Check, for the write or deletion of a secret. That ends no proposal, and changes no right.
func (g *Gate) CheckSecret(st *govern.SecretStatement) *Verdict {
	c := g.newCheck(Request{Source: FromPerson})
	c.text, c.refusal = st.Marshal()
	c.checkPolicy(st.Policy)
	if c.refusal != nil {
		return &c.Verdict
	}
	c.warnOfMissingRecords()
	c.checkClosed()
	if !st.Delete && slices.ContainsFunc(g.lostPlan().Steps, history.Step.Revokes) { // the revoked build could read the value
		c.refuse(g.journalAhead(g.Reference))
	}
	c.warnOfWaitingReaders(!st.Delete)
	c.checkUnfinished()
	return &c.Verdict
}

func (g *Gate) newCheck(r Request) *check {
	c := &check{Gate: g, Request: r}
	if g.History != nil {
		c.after = g.History.State()
	}
	changesRights := false
	if st := r.Statement; st != nil {
		c.kind = st.Kind
		c.text, c.refusal = st.Marshal()
		if st.Kind != govern.Create {
			c.checkPolicy(st.Policy)
		}
		changesRights = c.after.After(st) != c.after
		c.after = c.after.After(st)
	}
	for _, step := range r.Chain { // a chain counts by its result
		c.after = c.after.After(&step.Statement)
	}
	c.rights = c.after.Rights()
	if changesRights {
		c.gained = c.rights.Beyond(g.inForce)
	}
	var wantsKept func(access.Right) bool
	if len(c.gained) > 0 {
		wantsKept = c.concernsGain
	}
	if g.History != nil {
		c.removals = g.History.Removals(g.Answers, g.Signers, wantsKept)
	}
	return c
}

// checkPolicy keeps a caller from clearing a statement at the gate of another policy.
func (c *check) checkPolicy(id api.ID) {
	if c.History == nil || c.History.Policy.ID != id {
		c.refuse(&api.Problem{Code: api.CodeNotFound, Detail: fmt.Sprintf("the cluster has no policy %s", id)})
	}
}

// warnOfMissingRecords says which checks cannot be made.
func (c *check) warnOfMissingRecords() {
	if c.unread != nil {
		c.Warnings.Addf(WarnJournalIncomplete, "the journal is incomplete: %v", c.unread)
	}
	if c.History == nil || c.Source == FromJournal { // a repair lists the journals that it lacks
		return
	}
	for _, key := range c.Signers {
		if c.text != nil && c.History.IsMissingFromJournals(key) {
			c.Warnings.Addf(WarnJournalIncomplete, "no journal here has all that the key %s has signed, "+
				"so a revocation that has expired or was lost may go unnoticed", key.Fingerprint())
		}
	}
	if len(c.gained) > 0 && !c.Unconfirmed && c.History.IsBlindToLoss() {
		c.Warnings.Addf(WarnHistoryIncomplete, "a recovery has lost entries, and no journal here has this policy from before it. "+
			"Check that this restores nothing that was granted and removed in the lost entries")
	}
	if unknown := c.History.Unknown(); unknown > 0 && len(c.gained) > 0 {
		c.Warnings.Addf(WarnHistoryIncomplete, "the cluster no longer stores %s, and no journal here has them. "+
			"Check that this restores nothing that was removed then", cli.Count(unknown, "older statement"))
	}
}
