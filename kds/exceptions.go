package kds

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/internal/verdict"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

// refusedWeaknesses are those that a cluster refuses from state.LevelExceptions on. A weakness that package policy learns later needs
// a feature level of its own, or an upgrade would lock workloads out.
var refusedWeaknesses = []error{policy.ErrAnyProcessor, policy.ErrAnyDriver, policy.ErrAnyACPI, policy.ErrAnyFirmware}

// weaknessOf returns why strangers can satisfy a constraint, or nil. A constraint for debug enclaves protects nothing anyway,
// and its keys are in a realm of their own.
func weaknessOf(c policy.Constraint) error {
	for _, weakness := range c.Weaknesses() {
		if slices.Contains(refusedWeaknesses, weakness) && !c.Insecure() {
			return weakness
		}
	}
	return nil
}

// exceptionNeeds is what checkExceptions has found, for the operators' report.
type exceptionNeeds struct {
	weak, weakRefused bool
	isNamed           bool                // the policy that is named for the weak constraint has admitted the sender
	firmware          nodepolicy.Firmware // zero if it was not judged
	firmwareRefused   bool
}

// checkExceptions makes the checks that only the operators can lift. The evidence must have satisfied the condition already. As for
// checkMachine, the state machine rejects the decision if the exceptions, or a policy that they name, have changed since the
// evidence was assessed.
func (s *Service) checkExceptions(c *condition, a *evidence.Assessment, claims *attest.Claims) (needs exceptionNeeds, err error) {
	exceptions := s.machine.Exceptions()
	rules := c.rules
	needs.weak = c.policy == nil && weaknessOf(c.constraint) != nil
	if needs.weak && exceptions != nil {
		named, err := s.lookUpNamedPolicy(exceptions, c.constraint)
		if err != nil {
			return exceptionNeeds{weak: true, weakRefused: hasClause(err, api.ClauseWeakConstraint)}, err
		}
		if err := named.checkEvidence(a.Verified(), a.Now()); err != nil {
			return exceptionNeeds{}, err
		}
		rules = named.rules
		needs.isNamed = true
	}
	needs.firmware, err = checkFirmware(exceptions, rules, a, claims)
	needs.firmwareRefused = err != nil
	return needs, err
}

// lookUpNamedPolicy returns the policy that evidence must satisfy in addition to a weak constraint.
func (s *Service) lookUpNamedPolicy(exceptions *api.Exceptions, c policy.Constraint) (condition, error) {
	hint := "bind a new workload to a policy; for data under this constraint, the operators name a policy for it in cluster.yaml"
	if name, isNamed := exceptions.PolicyFor(c.String()); isNamed {
		if id, exists := s.machine.PolicyNamed(name); exists {
			return s.lookUpPolicy(id)
		}
		hint = fmt.Sprintf("the operators have named the policy %s for this constraint, but it does not exist yet", name)
	}
	return condition{}, &policy.Denied{Failures: []policy.Failure{{
		Clause: api.ClauseWeakConstraint,
		Want:   "a policy, because strangers' machines can satisfy this constraint",
		Got:    c.String(),
		Hint:   hint,
	}}}
}

// checkPublicKeyServed refuses the public key of a weak constraint whose private key nobody can obtain. Otherwise people would
// encrypt data that only an exception can open.
func (s *Service) checkPublicKeyServed(c policy.Constraint) error {
	exceptions := s.machine.Exceptions()
	if exceptions == nil || weaknessOf(c) == nil {
		return nil
	}
	_, err := s.lookUpNamedPolicy(exceptions, c)
	return err
}

// checkFirmware returns a *policy.Denied if a workload's firmware is overdue. The rules are nil for a constraint. The returned
// firmware is zero if the workload needs no exception of the operators, however old its firmware is.
func checkFirmware(
	exceptions *api.Exceptions, rules *govern.Rules, a *evidence.Assessment, claims *attest.Claims,
) (nodepolicy.Firmware, error) {
	firmware := nodepolicy.FirmwareOf(claims)
	if firmware.Overdue && acceptsAnyFirmware(rules, a.Verified(), a.Now()) {
		return nodepolicy.Firmware{}, nil
	}
	if exceptions == nil {
		return firmware, nil
	}
	return firmware, verdict.CheckFirmware(claims, exceptions.Workloads)
}

// checkForToken makes the checks of a key release that follow the condition's own. A token has no realm that would keep debug
// enclaves apart, so it refuses them even if the condition allows them.
func (s *Service) checkForToken(c *condition, a *evidence.Assessment) error {
	claims := a.Verified().Claims()
	if err := verdict.CheckNotDebug(&claims); err != nil {
		return err
	}
	needs, err := s.checkExceptions(c, a, &claims)
	s.noteNeeds(c, a, needs)
	if err == nil && c.policy != nil {
		s.noteForForecast(c, a)
	}
	return err
}

// checkWithoutConstraint decides about a token that says nothing about the code.
func (s *Service) checkWithoutConstraint(a *evidence.Assessment) error {
	want := verdict.Want{Firmware: nodepolicy.AnyFirmware()}
	if exceptions := s.machine.Exceptions(); exceptions != nil {
		want.Firmware = exceptions.Workloads
	}
	return verdict.Check(a.Verified(), want, a.Now())
}

// acceptsAnyFirmware reports whether an entry accepts the status explicitly, or the host can read the enclave anyway.
func acceptsAnyFirmware(rules *govern.Rules, v *attest.Verified, now time.Time) bool {
	return v.Claims().Debug || (rules != nil && rules.AcceptsStatusExplicitly(v, now))
}

// noteForForecast records an admitted machine, so that its owner is warned before it is refused.
func (s *Service) noteForForecast(c *condition, a *evidence.Assessment) {
	if s.judge.Unseen(a, c.binding.Text) {
		s.judge.See(a, c.binding.Text, s.forecastChecker(c))
	}
}

// forecastChecker returns the check that the forecast repeats with later collateral; see evidence.Judge.See.
func (s *Service) forecastChecker(c *condition) func(*attest.Verified, time.Time) error {
	check, rules, constraint := c.evidenceChecker(), c.rules, c.constraint
	return func(v *attest.Verified, now time.Time) error {
		exceptions := s.machine.Exceptions()
		if err := check(v, now); err != nil || exceptions == nil {
			return err
		}
		deciding := rules
		if rules == nil && weaknessOf(constraint) != nil {
			named, _ := s.lookUpNamedPolicy(exceptions, constraint)
			deciding = named.rules
		}
		if acceptsAnyFirmware(deciding, v, now) {
			return nil
		}
		return nodepolicy.FirmwareWhenDue(v).Check(exceptions.Workloads)
	}
}

func hasClause(err error, clauses ...string) bool {
	denied, ok := errors.AsType[*policy.Denied](err)
	return ok && slices.ContainsFunc(denied.Failures, func(f policy.Failure) bool { return slices.Contains(clauses, f.Clause) })
}
