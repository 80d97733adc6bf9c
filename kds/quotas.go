package kds

import (
	"crypto/sha256"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
)

// quotaError reports which quota is used up.
type quotaError struct {
	subject string // the owner of the quota; the message begins with it
	quota   uint64
	flag    string // the command-line flag that changes the quota
}

func (e *quotaError) Error() string {
	return fmt.Sprintf("%s has used its daily quota of %d keys on this node, and nothing was released; try again in a moment, as the quota refills continuously. "+
		"Operators can change it with 'claviger cluster quotas --%s'", e.subject, e.quota, e.flag)
}

func sharedQuotaError(set api.ReleaseQuotas) *quotaError {
	return &quotaError{"the pool that all constraints share", set.Constraints, "constraints"}
}

// The last 1/reserveDivisor of the constraints' shared quota is a reserve. A machine gets keys from the reserve only if it has used
// at most 1/newcomerDivisor of its own quota. So a few machines cannot block all others with endless requests. On AWS each launch is
// a new machine, so its machines get only the first half of the reserve.
const (
	newcomerDivisor = 100
	reserveDivisor  = 8
)

// quotas enforces the operators' quotas for each machine, constraint and policy. These counts are in memory only, and a restart
// forgets them. The quota that all constraints share is counted in the replicated state instead. The state survives a restart, and
// does not trust this node's clock.
type quotas struct {
	mu          sync.Mutex
	machines    spenders
	constraints spenders
	policies    spenders // a separate table, so that invented constraints cannot evict a policy

	costlySteps, debugCostlySteps spenders // by machine; see spendSteps
	stepRates, debugStepRates     spenders // by machine; see limitStepRate

	refusedMachines, refusedBindings recentRefusals
}

// recentRefusals holds the spenders that were refused because their own quota was used up.
type recentRefusals map[*spending]quotaRefusal

type quotaRefusal struct {
	at     time.Time
	quotas api.ReleaseQuotas
}

// refusalWindow equals the window of the alarm for refused keys.
const refusalWindow = 15 * time.Minute

// noteRefusal remembers at most api.MaxAtQuota spenders.
func (r *recentRefusals) noteRefusal(who *spending, by api.ReleaseQuotas, now time.Time) {
	if *r == nil {
		*r = recentRefusals{}
	}
	if _, known := (*r)[who]; known || r.countRecent(by, now) < api.MaxAtQuota {
		(*r)[who] = quotaRefusal{now, by}
	}
}

// countRecent first forgets the refusals that are old, or that were made under other quotas.
func (r recentRefusals) countRecent(set api.ReleaseQuotas, now time.Time) int {
	maps.DeleteFunc(r, func(_ *spending, last quotaRefusal) bool {
		return last.quotas != set || now.Sub(last.at) > refusalWindow
	})
	return len(r)
}

// countAtQuota counts the recently refused machines, and the recently refused constraints and policies. It returns no names,
// because the result is public.
func (q *quotas) countAtQuota(set api.ReleaseQuotas, now time.Time) (machines, bindings int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.refusedMachines.countRecent(set, now), q.refusedBindings.countRecent(set, now)
}

// spender is a machine, or a constraint or policy.
type spender struct {
	policy [32]byte // zero for constraints
	id     [32]byte // platform, or hash of the constraint
}

// spending is the used part of one spender's quota.
type spending struct {
	used       float64   // releases
	refilledAt time.Time // when used was last reduced
	loggedAt   time.Time // when the last warning about this quota was logged
}

// spenders is a table in two halves. When the newer half is full, the older half is forgotten. To fill a table of machines, an
// attacker needs tens of thousands of genuine machines. A table of constraints is easy to fill with invented constraints. But that
// gains nothing, because a new constraint has a full quota anyway.
type spenders struct{ new, old map[spender]*spending }

const maxSpenders = 1 << 15 // in each half

const secondsOfQuota = 24 * 60 * 60

// spendingOf returns a spender's entry. It first refills the entry, at a rate of one full quota per day.
func (s *spenders) spendingOf(who spender, now time.Time, quota uint64) *spending {
	u := s.new[who]
	if u == nil {
		if u = s.old[who]; u == nil {
			u = &spending{refilledAt: now}
		}
		if s.new == nil || len(s.new) >= maxSpenders {
			s.old, s.new = s.new, map[spender]*spending{}
		}
		s.new[who] = u
	}
	if passed := now.Sub(u.refilledAt).Seconds(); passed > 0 {
		u.used, u.refilledAt = max(0, min(u.used, float64(quota))-passed*float64(quota)/secondsOfQuota), now
	}
	return u
}

// chargeRelease counts a release against the quotas and the policy's rate limit. If a limit is reached, it counts nothing, and
// returns a *quotaError or errRateLimit. A release counts only once, so the caller sets charged when it repeats a decision.
func (s *Service) chargeRelease(c condition, a *evidence.Assessment, on attest.Platform, charged bool) error {
	set, free := s.machine.ReleaseQuotas(s.slot, a.Now())
	limited := set != api.ReleaseQuotas{}
	switch {
	case limited && c.policy == nil && free == 0:
		return sharedQuotaError(set)
	case charged:
		return nil
	case !limited && !s.rateLimits.allowRelease(c, a.Now()):
		return errRateLimit
	case !limited:
		return nil
	}
	platform := on.ID()
	own, flag := machineKeyQuota(on, set)
	q := &s.quotas
	machine, binding, among := spender{id: platform}, spender{}, &q.constraints
	if c.policy != nil {
		machine.policy, binding.policy, among = c.policy.ID, c.policy.ID, &q.policies
	} else {
		binding.id = sha256.Sum256([]byte(c.binding.Text))
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	one, all := q.machines.spendingOf(machine, a.Now(), own), among.spendingOf(binding, a.Now(), set.Binding)
	switch {
	case one.used+1 > float64(own):
		q.refusedMachines.noteRefusal(one, set, a.Now())
		return s.logQuotaUsedUp(one, &quotaError{"this machine", own, flag}, platform)
	case all.used+1 > float64(set.Binding):
		name := "the constraint"
		if c.policy != nil {
			name = "policy " + c.policy.Name
		}
		q.refusedBindings.noteRefusal(all, set, a.Now())
		return s.logQuotaUsedUp(all, &quotaError{name, set.Binding, "binding"}, platform)
	case c.policy == nil && free < set.Constraints/reserveDivisor && one.used > float64(own)/newcomerDivisor,
		c.policy == nil && free < set.Constraints/(2*reserveDivisor) && on.InstanceID != "":
		return s.logQuotaUsedUp(one, sharedQuotaError(set), platform)
	}
	if !s.rateLimits.allowRelease(c, a.Now()) {
		return errRateLimit
	}
	one.used, all.used = one.used+1, all.used+1
	return nil
}

// quotaLogInterval is the time in which half of a quota refills.
const quotaLogInterval = 12 * time.Hour

// logQuotaUsedUp logs a warning, at most once per quotaLogInterval for each spender. It returns e.
func (s *Service) logQuotaUsedUp(u *spending, e *quotaError, platform [32]byte) error {
	if u.refilledAt.Sub(u.loggedAt) >= quotaLogInterval {
		u.loggedAt = u.refilledAt
		s.logger.Warn("a quota for key releases is used up", "by", e.subject, "quota", e.quota, slog.String("platform", api.ID(platform).String()))
	}
	return e
}
