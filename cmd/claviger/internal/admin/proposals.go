package admin

import (
	"context"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Approval selects a statement that is waiting or has been applied. If hash is empty, exactly one must be waiting.
func Approval(which, hash string) Change {
	return func(ctx context.Context, s *Session, v *connect.View) (*govern.Statement, []string, error) {
		p, events, err := Inspect(ctx, v, which)
		if err != nil {
			return nil, nil, err
		}
		if at := indexOfEvent(events, hash); at >= 0 {
			return events[at].Statement, ExplainStep(events[at].Statement, govern.InForce(events[:at])), nil
		}
		proposal, err := findProposal(&p, events, v.Now.Level, hash)
		if err != nil {
			return nil, nil, err
		}
		if proposal.Document != nil {
			if err := checkNewSigners(proposal.old, proposal.Document); err != nil {
				return nil, nil, err
			}
		}
		return proposal.Statement, proposal.says, nil
	}
}

// Rejection rejects or withdraws a waiting statement. If hash is empty, exactly one must be waiting.
func Rejection(which, hash string) Change {
	return func(ctx context.Context, s *Session, v *connect.View) (*govern.Statement, []string, error) {
		p, events, err := Inspect(ctx, v, which)
		if err != nil {
			return nil, nil, err
		}
		proposal, err := findProposal(&p, events, v.Now.Level, hash)
		hasEnded := Code(err) == CodeNoSuchProposal && indexOfEvent(events, hash) < 0
		if hasEnded && s.hasRejected(v, p.ID, hash) {
			return nil, nil, AlreadySo(govern.Reject, &p, events, "you have rejected this statement, and it is no longer waiting")
		}
		if err != nil {
			return nil, nil, err
		}
		st, err := s.following(v, govern.Reject, &p)
		if err != nil {
			return nil, nil, err
		}
		st.Name = p.Name
		st.Proposal = govern.Hash(proposal.text)
		return st, append([]string{"rejects statement " + st.Proposal.String() + ", which"}, proposal.says...), nil
	}
}

// pendingProposal is a statement that awaits approvals, with the description that its approvers see.
type pendingProposal struct {
	*govern.Statement
	text []byte
	says []string
	old  *govern.Document // the document in force
}

// findProposal returns the pending statement with the given hash. If hash is empty, exactly one statement must be pending.
func findProposal(p *api.Policy, events []govern.Event, level uint64, hash string) (*pendingProposal, error) {
	takeOnlyOne := hash == "" && len(p.Open) == 1
	for i := range p.Open {
		text := []byte(p.Open[i].Statement)
		if !takeOnlyOne && govern.Hash(text).String() != hash {
			continue
		}
		st, err := govern.Parse(text)
		if err != nil {
			return nil, err
		}
		old := govern.InForce(events)
		return &pendingProposal{Statement: st, text: text, says: explainProposal(st, events, level), old: old}, nil
	}
	switch {
	case len(p.Open) == 0:
		return nil, errorf(CodeNoSuchProposal, "%s has no pending statement", p.Name)
	case hash == "":
		return nil, cli.Usagef("%d statements are pending: see 'claviger policy show %s', and specify one with --proposal", len(p.Open), p.Name)
	}
	return nil, errorf(CodeNoSuchProposal, "no such statement is pending: it was applied, rejected or superseded; see 'claviger policy show %s'", p.Name)
}
