package kds

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// A costly step is a step on a name that has no register yet, or a change of a hold. A machine's quota for costly steps is a
// fraction of its quota for keys.
const (
	keysPerStep  = 60 // by default, one day's quota is enough to create all registers of a constraint
	minStepQuota = 4 * api.MaxRegisterSteps

	// bindingCost is the cost of a constraint's first register. It is high because the state has room for few bindings.
	bindingCost = 64
)

// Each machine has one rate limit for the steps of all its constraints. The limit in steps per day is the machine's quota for
// keys, multiplied by stepsPerKey. The defaults give 11,850 steps per second, or 740 in debug mode.
const (
	stepsPerKey      = 1024
	debugStepsPerKey = stepsPerKey / 16
	minStepBurst     = 4 * minStepQuota
)

// chargeCostlySteps counts the costly steps of a request against the quota of its machine. If they exceed the quota, it returns
// their results, keyed by their index in changes. The caller must keep these steps out of the log. The other steps still run,
// because a client sends the steps of all its stores together.
func (s *Service) chargeCostlySteps(ctx context.Context, u *registerUser, changes []proposedStep) (map[int]*state.StepResult, error) {
	if u.condition.policy != nil {
		return nil, nil
	}
	costly, noRoom := s.costlySteps(changes), s.lacksRoomOnAWS(u)
	if len(costly) == 0 || (!noRoom && s.spendSteps(u, s.costOf(u, costly), false) == nil) {
		return nil, nil
	}
	if err := s.store.Read(ctx); err != nil { // a node that is behind does not know the newest registers
		return nil, err
	}
	costly = s.costlySteps(changes)
	if !noRoom && s.spendSteps(u, s.costOf(u, costly), true) == nil {
		return nil, nil
	}
	return costly, nil
}

// lacksRoomOnAWS reports whether a constraint on AWS must get no new register or hold. Each launch there is a new machine with a full
// quota. So these machines get only the first half of the constraints' room.
func (s *Service) lacksRoomOnAWS(u *registerUser) bool {
	key, _ := u.assessment.Collateral()
	return u.condition.policy == nil && attest.TEE(key.TEE).OnAWS() && s.machine.ConstraintsHalfFull()
}

// costOf returns how much of the quota the costly steps take.
func (s *Service) costOf(u *registerUser, costly map[int]*state.StepResult) int {
	if len(costly) > 0 && !s.machine.HasBinding(u.bindingID) {
		return len(costly) + bindingCost - 1
	}
	return len(costly)
}

// costlySteps finds the steps on names that have no register. For each step, it returns the result that applies if no register may
// be created.
//
// Steps on existing registers are never costly, even if they are refused. They count only for limitStepRate. The reason is that
// honest hosts lose races too, and that a refused swap takes no more log space than a successful swap.
func (s *Service) costlySteps(changes []proposedStep) map[int]*state.StepResult {
	costly := map[int]*state.StepResult{}
	for i := range changes {
		step := &changes[i].step
		now := s.machine.Register(step.Binding, step.Name, false)
		var err error
		switch {
		case now.Dropped:
			err = state.ErrGone
		// Steps on unconfirmed registers are not costly either, because all stores must show their receipts after a recovery.
		case now.Version > 0, now.Removed, !now.Confirmed:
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

// spendSteps counts n costly steps. If they exceed the quota, it counts nothing and fails. Debug enclaves have a separate quota on
// each machine. If final is set, a refusal shows in the status, the metrics and the log.
func (s *Service) spendSteps(u *registerUser, n int, final bool) error {
	if n == 0 || u.condition.policy != nil {
		return nil
	}
	now := u.assessment.Now()
	set, _ := s.machine.ReleaseQuotas(s.slot, now)
	if set == (api.ReleaseQuotas{}) {
		return nil
	}
	claims := u.assessment.Verified().Claims()
	keys, flag := machineKeyQuota(claims.Platform, set)
	quota, platform := max(keys/keysPerStep, minStepQuota), claims.Platform.ID()
	among := &s.quotas.costlySteps
	if claims.Debug {
		among = &s.quotas.debugCostlySteps
	}
	s.quotas.mu.Lock()
	defer s.quotas.mu.Unlock()
	one := among.spendingOf(spender{id: platform}, now, quota)
	if one.used+float64(n) <= float64(quota) {
		one.used += float64(n)
		return nil
	}
	if final {
		s.quotas.refusedMachines.noteRefusal(one, set, now)
		s.metrics.stepsOverQuota.Add(float64(n))
	}
	if final && one.refilledAt.Sub(one.loggedAt) >= quotaLogInterval {
		one.loggedAt = one.refilledAt
		s.logger.Warn("a quota for new registers and holds is used up", "quota", quota, "platform", api.ID(platform).String(),
			"constraint", u.condition.binding.Text)
	}
	return api.NewProblem(api.CodeQuota, fmt.Sprintf("this machine has used its daily quota of %d new registers and changes of holds, and nothing has changed; "+
		"the quota refills continuously. Use a policy, or ask the operators to raise it with 'claviger cluster quotas --%s'", quota, flag))
}

// machineKeyQuota returns a machine's quota for keys, and the flag that changes it.
func machineKeyQuota(on attest.Platform, set api.ReleaseQuotas) (keys uint64, flag string) {
	// If a provider's key signed the report, all machines of that provider have the same id. They get the quota of a binding
	// instead.
	if on.Product != "" && on.ChipID == (attest.Platform{}).ChipID {
		return set.Binding, "binding"
	}
	return set.Machine, "machine"
}

// limitStepRate counts n steps of a constraint before they go into the log. If they exceed the rate limit, it refuses all of them.
// A machine may use one minute's allowance at once.
func (s *Service) limitStepRate(u *registerUser, n int) error {
	if u.condition.policy != nil {
		return nil
	}
	now := u.assessment.Now()
	set, _ := s.machine.ReleaseQuotas(s.slot, now)
	if set == (api.ReleaseQuotas{}) {
		return nil
	}
	claims := u.assessment.Verified().Claims()
	keys, flag := machineKeyQuota(claims.Platform, set)
	usual, _ := machineKeyQuota(claims.Platform, api.DefaultReleaseQuotas())
	// Use at least the default quota, so that a low quota for keys does not slow down stores in production.
	daily, among := max(keys, usual)*stepsPerKey, &s.quotas.stepRates
	if claims.Debug {
		daily, among = max(keys*debugStepsPerKey, minStepBurst), &s.quotas.debugStepRates
	}
	s.quotas.mu.Lock()
	defer s.quotas.mu.Unlock()
	one := among.spendingOf(spender{id: claims.Platform.ID()}, now, daily)
	if one.used+float64(n) <= float64(max(daily/(24*60), minStepBurst)) {
		one.used += float64(n)
		return nil
	}
	s.quotas.refusedMachines.noteRefusal(one, set, now)
	s.metrics.stepsOverQuota.Add(float64(n))
	return api.NewProblem(api.CodeQuota, fmt.Sprintf("this machine changes the registers of its constraints faster than %d times in a day, and nothing has changed; "+
		"ask again in a moment. Use a policy, or ask the operators for more with 'claviger cluster quotas --%s'", daily, flag))
}
