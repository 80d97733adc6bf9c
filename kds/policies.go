package kds

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/state"
)

// Govern submits a statement about a policy, with signatures. Anybody may send one, because only its signatures count.
// Govern refuses a statement that the state machine's Apply would reject, so that it stays out of the Raft log. Apply makes the
// final decision.
func (s *Service) Govern(ctx context.Context, req api.StatementRequest) (api.StatementReply, error) {
	reply, err := decideWithRetry(ctx, s, func() (api.StatementReply, error) { return s.submitPolicyStatement(ctx, req) })
	return reply, s.finishRequest("govern", err)
}

func (s *Service) submitPolicyStatement(ctx context.Context, req api.StatementRequest) (api.StatementReply, error) {
	if err := req.Check(); err != nil {
		return api.StatementReply{}, err
	}
	if err := s.store.Read(ctx); err != nil { // the statement is compared with the newest state
		return api.StatementReply{}, err
	}
	unlock, err := s.lockForLongList(ctx, req.States)
	if err != nil {
		return api.StatementReply{}, err
	}
	defer unlock()
	view, _, err := s.liveView()
	if err != nil {
		return api.StatementReply{}, err
	}

	entry := &state.Govern{Time: s.judge.Now().Unix(), Statement: []byte(req.Statement)}
	if entry.Signatures, err = verifyAndSortSignatures(entry.Statement, req.Signatures); err != nil {
		return api.StatementReply{}, refuseStatement(stageSignatures, err)
	}
	st, err := govern.Parse(entry.Statement)
	if err != nil {
		return api.StatementReply{}, refuseStatement(stageForm, err)
	}
	if st.Document != nil {
		if err := st.Document.Check(); err != nil {
			return api.StatementReply{}, refuseStatement(stageContent, err)
		}
		team, _, _ := govern.SplitName(st.Document.Policy)
		rights := s.machine.Rights(team)
		if err := st.Document.Certificates.Within(&rights); err != nil {
			return api.StatementReply{}, refuseStatement(stageContent, err)
		}
	}

	proposed := state.Entry(entry)
	if len(req.States) > 0 {
		proposed = &state.GovernStates{Govern: *entry, States: req.States}
	}
	done, err := s.commitGovern(ctx, proposed)
	if err != nil {
		// An old client may have built on an outdated statement, because trimForClient hides the newer ones from it.
		p, refused := errors.AsType[*api.Problem](err)
		clientRevision := api.Reader(ctx)
		if refused && p.Stage == stageSequence && clientRevision < revisionDisabling {
			p.Detail += "; if the policy shows no newer statement, update the client"
		}
		return api.StatementReply{}, err
	}
	return api.StatementReply{
		ClusterID: view.ClusterID,
		Policy:    done.Policy,
		Done:      done.Done,
		Missing:   done.Missing,
		Index:     s.machine.View().Applied,
	}, nil
}

// commitGovern commits a statement about a policy, unless Apply would reject it or change nothing.
func (s *Service) commitGovern(ctx context.Context, e state.Entry) (state.Governed, error) {
	result, plan, err := s.machine.Plan(e)
	if err != nil {
		return state.Governed{}, refuseStatement(stageOf(err), err)
	}
	if len(plan) == 0 { // the statement would change nothing
		return result.(state.Governed), nil
	}
	statement, err := s.commitParts(ctx, plan)
	if err != nil {
		return state.Governed{}, err
	}
	return state.Commit[state.Governed](ctx, s.store.Submit, statement)
}

// verifyAndSortSignatures returns the canonical list: sorted by key, with one signature for each key.
func verifyAndSortSignatures(statement []byte, signatures [][]byte) ([][]byte, error) {
	type approval struct{ key, signature []byte }
	list := make([]approval, len(signatures))
	for i, s := range signatures {
		key, err := govern.Verify(statement, s)
		if err != nil {
			return nil, err
		}
		list[i] = approval{key.Wire, s}
	}
	slices.SortStableFunc(list, func(a, b approval) int { return bytes.Compare(a.key, b.key) })
	list = slices.CompactFunc(list, func(a, b approval) bool { return bytes.Equal(a.key, b.key) })
	out := make([][]byte, len(list))
	for i, a := range list {
		out[i] = a.signature
	}
	return out, nil
}

// stageOf returns which part of a statement about a policy was refused.
func stageOf(err error) string {
	switch {
	case errors.Is(err, state.ErrApprover), errors.Is(err, state.ErrWithdrawn), errors.Is(err, state.ErrTeam):
		return stageSignatures
	case errors.Is(err, state.ErrEpoch):
		return stageEpoch
	case errors.Is(err, state.ErrOvertaken), errors.Is(err, state.ErrSecretVersion):
		return stageSequence
	case errors.Is(err, state.ErrPolicy):
		return stageCluster
	}
	return stageContent
}

// Policy returns a policy by its id, 64 hexadecimal digits, or by its name.
func (s *Service) Policy(ctx context.Context, which string) (api.Policy, error) {
	p, err := s.findPolicy(ctx, which)
	return p, s.finishRequest("policy", err)
}

func (s *Service) findPolicy(ctx context.Context, idOrName string) (api.Policy, error) {
	if err := s.store.Read(ctx); err != nil {
		return api.Policy{}, err
	}
	view, _, err := s.checkedView()
	if err != nil {
		return api.Policy{}, err
	}
	id, err := api.ParseID(idOrName)
	if err != nil { // not an id, so it must be a name
		known, ok := s.machine.PolicyNamed(idOrName)
		if !ok {
			return api.Policy{}, fmt.Errorf("%w: %.100q", state.ErrPolicy, idOrName)
		}
		id = known
	}
	p, ok := s.machine.Policy(id)
	if !ok {
		return api.Policy{}, state.ErrPolicy
	}
	return trimForClient(describePolicy(view, p), p.InForce.Number, api.Reader(ctx))
}

// maxHistoryBytes bounds the bytes of earlier statements in a reply, so that the reply stays within the clients' limit.
const maxHistoryBytes = 48 << 10

func describePolicy(view state.View, p *state.Policy) api.Policy {
	out := api.Policy{
		ClusterID: view.ClusterID,
		Epoch:     view.Epoch,
		ID:        p.ID,
		Name:      p.Name,
		Last:      p.Last,
		Accepted:  p.Accepted,
		Counter:   p.Counter,
		Retired:   p.Retired,
		Disabled:  p.Disabled(),
		Roots:     p.Roots(),
		Steps:     []api.PolicyStep{describeStep(p.InForce)},
		Open:      []api.PolicyProposal{},
	}
	size := 0
	for _, past := range slices.Backward(p.Past) {
		size += len(past.Statement)
		if size > maxHistoryBytes {
			break
		}
		out.Steps = append(out.Steps, describeStep(past))
	}
	slices.SortFunc(out.Steps, func(a, b api.PolicyStep) int { return int(a.Number) - int(b.Number) })
	for _, o := range p.Open {
		out.Open = append(out.Open, api.PolicyProposal{
			Statement:  string(o.Statement),
			Signatures: o.Signatures,
			Rejected:   append([][]byte{}, o.Rejected...),
		})
	}
	return out
}

func describeStep(s state.Step) api.PolicyStep {
	return api.PolicyStep{Number: s.Number, Time: time.Unix(s.Time, 0).UTC(), Statement: string(s.Statement), Signatures: s.Signatures}
}
