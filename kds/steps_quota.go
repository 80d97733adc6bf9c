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
	keysPerStep = 100
	leastSteps  = 4 * api.MaxRegisterSteps
)

// rationSteps counts the costly steps of a request against the quota of its machine. Steps of registers in use go on without quota.
func (s *Service) rationSteps(ctx context.Context, u *stepper, changes []proposal) error {
	if u.condition.policy != nil || s.spendSteps(u, s.costlySteps(changes)) == nil {
		return nil
	}
	if err := s.store.Read(ctx); err != nil { // a node that is behind takes good steps for conflicts
		return err
	}
	return s.spendSteps(u, s.costlySteps(changes))
}

// costlySteps counts the steps of a constraint that make a register, or that will change nothing.
func (s *Service) costlySteps(changes []proposal) (n int) {
	for i := range changes {
		step := &changes[i].step
		now := s.machine.Register(step.Binding, step.Name, false)
		switch {
		case !now.Confirmed && !now.Removed: // after a recovery, stores must hear this answer and show their receipts
		case (step.Kind == state.StepSwap || step.Kind == state.StepDebugSwap) && now.Version > 0 && step.Version == now.Version+1:
		case step.Kind == state.StepRemove && step.Version == now.Version && step.Digest == now.Digest:
		default:
			n++
		}
	}
	return n
}

// spendSteps counts n costly steps, or none if the quota lacks them. Debug enclaves take nothing from other enclaves on their machine.
func (s *Service) spendSteps(u *stepper, n int) error {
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
	if one.since.Sub(one.told) >= tellAgain {
		one.told = one.since
		s.logger.Warn("a quota for new registers, refused steps and holds is used up", "quota", quota, "platform", api.ID(platform).String(),
			"constraint", u.condition.binding.Text)
	}
	return api.NewProblem(api.CodeQuota, fmt.Sprintf("this machine has had its %d new registers, refused steps and changes of holds for a day, and nothing has changed; "+
		"they come back evenly. Use a policy, or ask the operators for more with 'claviger cluster quotas --%s'", quota, flag))
}
