package kds

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/policy"
)

// errNoRegisters refuses what the cluster will have once all of its nodes know it.
var errNoRegisters = api.NewProblem(api.CodeNodeOutdated, fmt.Sprintf(
	"the cluster has registers from feature level %d on, which it reaches by itself once every node has been updated; 'claviger cluster status' shows who is behind", state.LevelRegisters))

// errDropped is no outcome of a step: stores take "removed" for the word of their owner, such as the end of a move.
var errDropped = api.NewProblem(api.CodeBadRequest, "the operators have dropped the registers of this constraint for good; begin anew with another constraint or a policy")

// proposal is a step, and the decision that it may be made.
type proposal struct {
	basis state.Basis
	step  state.RegisterStep
}

// entriesAtOnce is how many entries are under way while more steps gather.
const entriesAtOnce = 2

// entryPatience is how long they may keep others from the log: they may be on their way to a leader who is gone.
const entryPatience = 100 * time.Millisecond

// commitSteps makes one entry of steps that arrived together.
func (s *Service) commitSteps(ctx context.Context, list []proposal) ([]state.StepResult, error) {
	e, known := &state.StepRegisters{Steps: make([]state.RegisterStep, len(list))}, map[state.Basis]uint64{}
	for i, p := range list {
		at, ok := known[p.basis]
		if !ok {
			at = uint64(len(e.Bases))
			known[p.basis], e.Bases = at, append(e.Bases, p.basis)
		}
		e.Steps[i] = p.step
		e.Steps[i].Basis = at
	}
	done, err := state.Commit[state.Stepped](ctx, s.store.Submit, e)
	s.metrics.steps.Observe(float64(len(list)))
	return done.Results, err
}

// Registers makes steps of registers for the enclave whose evidence is bound to the
// channel that the request came over. Whoever may have a key of a binding may use
// its registers. Steps may be repeated: what was done is done.
func (s *Service) Registers(ctx context.Context, ev api.Evidence, req api.RegisterRequest) (api.RegisterReply, error) {
	reply, err := settle(ctx, s, func() (api.RegisterReply, error) { return s.registers(ctx, ev, &req) })
	return reply, s.finish("registers", err)
}

func (s *Service) registers(ctx context.Context, ev api.Evidence, req *api.RegisterRequest) (api.RegisterReply, error) {
	if err := req.Check(); err != nil {
		return api.RegisterReply{}, err
	}
	constraint, err := policy.ParseConstraint(req.Constraint)
	if err != nil {
		return api.RegisterReply{}, err
	}
	if reads(req.Steps) { // first: what is read, and by whose leave, is no older than the request
		if err := s.store.Read(ctx); err != nil {
			return api.RegisterReply{}, err
		}
	}
	u, err := s.stepper(ctx, ev, constraint)
	if err != nil {
		return api.RegisterReply{}, err
	}
	reply := api.RegisterReply{ClusterID: u.view.ClusterID, Epoch: u.view.Epoch, Constraint: constraint.String(), Realm: string(u.realm)}
	results, err := s.change(ctx, u, req.Steps)
	if err != nil {
		return api.RegisterReply{}, err
	}
	if reply.Results, err = s.answer(u, req.Steps, results); err != nil {
		return api.RegisterReply{}, err
	}
	if err := reply.Sign(s.secrets.Identity(), u.binding, req.Steps); err != nil {
		return api.RegisterReply{}, err
	}
	return reply, nil
}

// reads reports whether a register may be looked at: also for a receipt that proves nothing.
func reads(steps []api.RegisterStep) bool {
	for i := range steps {
		if k := steps[i].Kind; k == api.RegisterRead || k == api.RegisterProve {
			return true
		}
	}
	return false
}

// stepper is somebody who may use the registers of a binding.
type stepper struct {
	view      state.View
	judged    *evidence.Assessment
	condition condition
	realm     derive.Realm
	binding   [32]byte // and the realm: see derive.Registers
}

// stepper decides whether the sender of evidence may use the registers of a
// constraint. Steps 1 and 2 of a release are the same: see release.
func (s *Service) stepper(ctx context.Context, ev api.Evidence, constraint policy.Constraint) (*stepper, error) {
	view, _, err := s.live()
	if err != nil {
		return nil, err
	}
	if view.Level < state.LevelRegisters {
		return nil, errNoRegisters
	}
	a, err := s.judge.Assess(ctx, ev.Quote, ev.Collateral, evidence.ForChannel)
	if err != nil {
		return nil, err
	}
	claims := a.Verified().Claims()
	if err := checkBinding(claims, ev.Binding); err != nil {
		return nil, err
	}
	u := &stepper{view: view, judged: a, realm: derive.RealmOf(claims.Root.Simulated, claims.Debug)}
	if u.condition, err = s.condition(constraint); err != nil {
		return nil, err
	}
	if err := u.condition.letIn(ctx, a); err != nil {
		return nil, err
	}
	u.binding, err = derive.Registers(u.realm, u.condition.binding)
	return u, err
}

// basis is what was decided under: Apply holds it to the state.
func (u *stepper) basis() state.Basis {
	key, version := u.judged.Collateral()
	b := state.Basis{Epoch: u.view.Epoch, NodePolicy: u.view.NodePolicy, CollateralKey: key, CollateralVersion: version}
	if p := u.condition.policy; p != nil {
		b.Policy, b.Last = p.ID, p.Last
	}
	return b
}

// change makes the steps that change registers, and returns their results by their places in steps. They are in one entry with one
// basis, so all of them count or all are void.
func (s *Service) change(ctx context.Context, u *stepper, steps []api.RegisterStep) ([]*state.StepResult, error) {
	results := make([]*state.StepResult, len(steps))
	var changes []proposal
	var places []int
	for i := range steps {
		if step, ok := s.stepOf(u, &steps[i]); ok {
			changes, places = append(changes, proposal{step: step}), append(places, i)
		}
	}
	refused, err := s.rationSteps(ctx, u, changes)
	if err != nil {
		return nil, err
	}
	kept := 0
	for i := range changes {
		if results[places[i]] = refused[i]; refused[i] == nil {
			changes[kept], places[kept] = changes[i], places[i]
			kept++
		}
	}
	if changes = changes[:kept]; kept == 0 {
		return results, nil
	}
	if err := s.paceSteps(u, kept); err != nil {
		return nil, err
	}
	if err := u.judged.Replicate(ctx, s.store.Submit, u.view.Epoch); err != nil {
		return nil, err
	}
	basis := u.basis() // only now the collateral has its version
	for i := range changes {
		changes[i].basis = basis
	}
	done, err := s.steps.Call(ctx, changes...)
	if err != nil {
		return nil, err
	}
	if done[0].Void {
		return nil, &state.Rejected{Err: done[0].Err}
	}
	for i := range done {
		results[places[i]] = &done[i]
	}
	return results, nil
}

// answer says what has become of all steps.
func (s *Service) answer(u *stepper, steps []api.RegisterStep, results []*state.StepResult) ([]api.RegisterResult, error) {
	out := make([]api.RegisterResult, len(steps))
	for i := range steps {
		r := results[i]
		if r == nil {
			r = s.look(u, api.RegisterName(steps[i].Name))
		}
		now := r.Register
		if now.Dropped {
			return nil, errDropped
		}
		out[i] = api.RegisterResult{Outcome: outcomeOf(r.Err), Version: now.Version, Digest: now.Digest, Epoch: now.Epoch, Confirmed: now.Confirmed}
		if out[i].Outcome == "" {
			return nil, r.Err
		}
	}
	return out, nil
}

// look reads a register that nobody changes here.
func (s *Service) look(u *stepper, name [32]byte) *state.StepResult {
	r := &state.StepResult{Register: s.machine.Register(u.binding, name, u.condition.policy != nil)}
	switch {
	case r.Register.Removed:
		r.Err = state.ErrGone
	case !r.Register.Confirmed:
		r.Err = state.ErrUnconfirmed
	}
	return r
}

// stepOf is a step as the log has it. A receipt is verified here: it is this
// cluster's own word. Reads, and receipts that prove nothing, change nothing: they are not ok.
func (s *Service) stepOf(u *stepper, st *api.RegisterStep) (out state.RegisterStep, ok bool) {
	if st.Kind == api.RegisterRead {
		return out, false
	}
	out = state.RegisterStep{Binding: u.binding, Name: api.RegisterName(st.Name), Version: st.Version, Digest: st.Digest}
	switch st.Kind {
	case api.RegisterSwap:
		if u.view.Level >= state.LevelDebugRoom && u.condition.policy == nil && u.judged.Verified().Claims().Debug {
			out.Kind = state.StepDebugSwap
		}
	case api.RegisterRemove:
		out.Kind = state.StepRemove
	case api.RegisterProve:
		w, err := api.OpenRegisterReceipt(st.Receipt, s.secrets.Identity().Public(), u.view.ClusterID)
		if err != nil || w.Binding != out.Binding || w.Name != out.Name || w.Version == 0 || w.Epoch == 0 {
			return out, false
		}
		out.Kind, out.Epoch, out.Version, out.Digest = state.StepProve, w.Epoch, w.Version, w.Digest
	}
	return out, true
}

// outcomeOf is what a client is told; empty for what it is not told.
func outcomeOf(err error) string {
	for _, o := range []struct {
		err     error
		outcome string
	}{
		{nil, api.RegisterDone}, {state.ErrRegister, api.RegisterConflict}, {state.ErrUnconfirmed, api.RegisterUnconfirmed},
		{state.ErrGone, api.RegisterRemoved}, {state.ErrNoRoom, api.RegisterFull},
	} {
		if errors.Is(err, o.err) {
			return o.outcome
		}
	}
	return ""
}

// CountRegisters says how many registers a constraint has, and how many of them are
// not confirmed: for operators and approvers, who may have to do something about it.
func (s *Service) CountRegisters(ctx context.Context, req api.RegisterCountRequest) (api.RegisterCount, error) {
	n, err := s.countRegisters(ctx, &req)
	return n, s.finish("count_registers", err)
}

func (s *Service) countRegisters(ctx context.Context, req *api.RegisterCountRequest) (api.RegisterCount, error) {
	if err := req.Check(); err != nil {
		return api.RegisterCount{}, err
	}
	constraint, err := policy.ParseConstraint(req.Constraint)
	if err != nil {
		return api.RegisterCount{}, err
	}
	if err := s.store.Read(ctx); err != nil {
		return api.RegisterCount{}, err
	}
	view, manifest, err := s.live()
	if err != nil {
		return api.RegisterCount{}, err
	}
	if view.Level < state.LevelRegisters {
		return api.RegisterCount{}, errNoRegisters
	}
	condition, err := s.condition(constraint)
	if err != nil {
		return api.RegisterCount{}, err
	}
	id, err := derive.Registers(derive.RealmOf(manifest.Root.Simulated, constraint.Insecure()), condition.binding)
	if err != nil {
		return api.RegisterCount{}, err
	}
	governed, name := condition.policy != nil, [32]byte{}
	if req.Name != "" {
		name = api.RegisterName(req.Name)
	}
	n, r := s.machine.Registers(id, governed), s.machine.Register(id, name, governed)
	if r.Dropped {
		return api.RegisterCount{}, errDropped
	}
	return api.RegisterCount{ClusterID: view.ClusterID, Epoch: view.Epoch, Constraint: constraint.String(),
		Registers: n.Registers, Unconfirmed: n.Unconfirmed, Removed: n.Removed, Limit: state.MaxRegistersOf,
		Confirmed: r.Confirmed, Version: r.Version, Holds: r.Confirmed && !req.State.IsZero() && req.State == r.Digest}, nil
}
