package kds

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// A machine's quota for costly steps is a part of its quota for keys.
const (
	keysPerStep = 60 // by default, a day is enough for all registers of a constraint
	leastSteps  = 4 * api.MaxRegisterSteps
)

// rationSteps counts the costly steps of a request against the quota of its machine. Above the quota it returns their results, by their
// places in changes, and they must stay out of the log. The request goes on, because a client sends the steps of all its stores together.
func (s *Service) rationSteps(ctx context.Context, u *stepper, changes []proposal) (map[int]*state.StepResult, error) {
	if u.condition.policy != nil || s.spendSteps(u, len(s.costlySteps(changes)), false) == nil {
		return nil, nil
	}
	if err := s.store.Read(ctx); err != nil { // a node that is behind does not know the newest registers
		return nil, err
	}
	costly := s.costlySteps(changes)
	if s.spendSteps(u, len(costly), true) == nil {
		return nil, nil
	}
	return costly, nil
}

// costlySteps finds the steps of a constraint on names without a register, each with its result if no register may be made. Steps on
// registers in use are free, refused ones too: honest hosts lose races, and a good swap takes as much of the log.
func (s *Service) costlySteps(changes []proposal) map[int]*state.StepResult {
	costly := map[int]*state.StepResult{}
	for i := range changes {
		step := &changes[i].step
		now := s.machine.Register(step.Binding, step.Name, false)
		var err error
		switch {
		case now.Dropped:
			err = state.ErrGone
		case now.Version > 0, now.Removed, !now.Confirmed: // after a recovery, stores must show their receipts
			continue
		case step.Kind == state.StepProve: // a confirmed register needs no proof
		case step.Kind == state.StepRemove, step.Version != 1:
			err = state.ErrRegister
		default:
			err = state.ErrNoRoom
		}
		costly[i] = &state.StepResult{Register: now, Err: err}
	}
	return costly
}

// spendSteps counts n costly steps, or none if the quota lacks them. Debug enclaves take nothing from other enclaves on their machine.
// A refusal that is final shows in the status, the metrics and the log.
func (s *Service) spendSteps(u *stepper, n int, final bool) error {
	if n == 0 || u.condition.policy != nil {
		return nil
	}
	now := u.judged.Now()
	set, _ := s.machine.ReleaseQuotas(s.slot, now)
	if set == (api.ReleaseQuotas{}) {
		return nil
	}
	claims := u.judged.Verified().Claims()
	keys, flag := set.Machine, "machine"
	if on := claims.Platform; on.Product != "" && on.ChipID == (attest.Platform{}).ChipID { // one id for all machines of a provider
		keys, flag = set.Binding, "binding"
	}
	quota, platform := max(keys/keysPerStep, leastSteps), claims.Platform.ID()
	among := &s.quotas.steppers
	if claims.Debug {
		among = &s.quotas.debugSteppers
	}
	s.quotas.mu.Lock()
	defer s.quotas.mu.Unlock()
	one := among.of(spender{which: platform}, now, quota)
	if one.used+float64(n) <= float64(quota) {
		one.used += float64(n)
		return nil
	}
	if final {
		s.quotas.refusedMachines.note(one, set, now)
		s.metrics.stepsOverQuota.Add(float64(n))
	}
	if final && one.since.Sub(one.told) >= tellAgain {
		one.told = one.since
		s.logger.Warn("a quota for new registers and holds is used up", "quota", quota, "platform", api.ID(platform).String(),
			"constraint", u.condition.binding.Text)
	}
	return api.NewProblem(api.CodeQuota, fmt.Sprintf("this machine has had its %d new registers and changes of holds for a day, and nothing has changed; "+
		"they come back evenly. Use a policy, or ask the operators for more with 'claviger cluster quotas --%s'", quota, flag))
}
