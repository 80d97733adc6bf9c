package adminapi

import (
	"context"
	"fmt"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// statementReply has the same JSON as a policy in the output of 'claviger policy apply'.
type statementReply struct{ *admin.Plan }

func (s statementReply) addWarnings(warnings ...gate.Warning) { s.Warnings.Add(warnings...) }

func (r *request) getStatement(ctx context.Context) (reply, error) {
	p, err := r.findStatement(ctx, r.newSession())
	if err != nil {
		return nil, err
	}
	out := statementReply{p}
	if err := checkServerMaySign(p); err != nil {
		out.Warnings.Addf(gate.WarnCommandOnly, "%v", err)
	}
	return out, nil
}

func (r *request) approveStatement(ctx context.Context) (reply, error) {
	session := r.newSession()
	session.BringBack = r.bringBack
	p, err := r.findStatement(ctx, session)
	if err != nil {
		return nil, err
	}
	if err := checkServerMaySign(p); err != nil {
		return nil, err
	}
	p, err = session.Approve(ctx, p)
	if admin.Code(err) == admin.CodeOutdated {
		return nil, fmt.Errorf("%w, which is the parameter bring_back=true here", err)
	}
	if err != nil {
		return nil, err
	}
	// From now on the cluster knows the statement. If it ends there, a late repetition of this request must not propose it again.
	r.srv.drafts.remove(r.hash)
	return statementReply{p}, nil
}

// findStatement returns the statement with exactly the request's hash, and its present effects.
func (r *request) findStatement(ctx context.Context, session *admin.Session) (*admin.Plan, error) {
	// 1. The cluster comes first, because it may have received the statement although its answer was lost.
	p, err := session.Plan(ctx, admin.Approval(r.nameOrID(), r.hash))
	if code := admin.Code(err); code != admin.CodeNoSuchProposal && code != admin.CodeNotFound {
		return p, err
	}

	// 2. Any other statement must be one that this server has drafted. It never signs a caller's text.
	d := r.srv.drafts.find(r.hash, r.name, r.id)
	if d == nil {
		return nil, problemf(admin.CodeNoSuchProposal, "%s has no such statement: it was rejected or superseded, or is a plan "+
			"that this server does not have. Read the policy, and plan the change again if it is still needed", r.name)
	}
	session.Expires = d.expires
	p, err = session.Plan(ctx, d.replay)
	if err != nil {
		return nil, err
	}

	// 3. Plan prefers an equal proposal with another expiry, which the caller has not seen.
	if p.Statement != r.hash {
		return nil, problemf(admin.CodeStale, "the equal proposal %s has been made since this plan. Approve that one, so that the signatures add up", p.Statement)
	}
	return p, nil
}

// checkServerMaySign limits what a stolen token can do: the policy's owners keep control of it, and no key is lost.
func checkServerMaySign(p *admin.Plan) error {
	if p.IsDone() {
		return nil
	}
	switch p.Parsed.Kind {
	case govern.Create:
		return nil
	case govern.Change:
		if p.ChangesControl() {
			return problemf(codeCommandOnly, "the server never changes approvers, writers or frozen; use 'claviger policy propose' and 'claviger policy approve'")
		}
		return nil
	case govern.RotateKeys:
		if p.Parsed.Counter == p.Current.Counter+1 {
			return nil
		}
	}
	return problemf(codeCommandOnly, "the server signs only creations, changes, and rotations to the next key version; use 'claviger policy approve'")
}

type rejectionReply struct {
	Statement string `json:"statement"`
	State     string `json:"state"`
	withWarnings
}

// rejectStatement reports the state of the rejected proposal, and not that of the rejection, which is a statement too.
func (r *request) rejectStatement(ctx context.Context) (reply, error) {
	session := r.newSession()
	p, err := session.Plan(ctx, admin.Rejection(r.nameOrID(), r.hash))
	if err != nil {
		return nil, err
	}
	p, err = session.Approve(ctx, p)
	if err != nil {
		return nil, err
	}
	r.srv.drafts.remove(r.hash)

	policy, err := r.fetchPolicy(ctx)
	if err != nil {
		return nil, problemf(admin.CodeOutcomeUnknown, "the cluster has the rejection, but did not say whether the proposal has ended: %v", err)
	}
	isProposal := func(text string) bool { return govern.Hash([]byte(text)).String() == r.hash }
	if slices.ContainsFunc(policy.Steps, func(step api.PolicyStep) bool { return isProposal(step.Statement) }) {
		return nil, problemf(admin.CodeStale, "the other approvers have applied the proposal")
	}
	out := &rejectionReply{Statement: r.hash, State: "rejected"}
	if slices.ContainsFunc(policy.Open, func(open api.PolicyProposal) bool { return isProposal(open.Statement) }) {
		out.State = string(admin.Waiting)
	}
	out.addWarnings(p.Warnings...)
	return out, nil
}
