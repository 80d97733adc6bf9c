package kds

import (
	"crypto/sha256"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/state"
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

func sharedQuotaError(limits api.ReleaseQuotas) *quotaError {
	return &quotaError{"the pool that all constraints share", limits.Constraints, "constraints"}
}

// The last 1/reserveDivisor of the quota that all constraints share is a reserve. A machine gets keys from the reserve only if it
// has used at most 1/newcomerDivisor of its own quota. So a few machines cannot block all others with endless requests. On AWS
// each launch counts as a new machine, so machines on AWS may use only the first half of the reserve.
const (
	newcomerDivisor = 100
	reserveDivisor  = 8
)

// quotaEnforcer enforces the operators' quotas for each machine, constraint and policy, and the rate limits of policies. The owner
// of a quota is called a spender. This file has the methods for key releases. The file steps_quota.go has those for "steps",
// which are writes to rollback registers and to holds (the records of needed key versions).
//
// The counts are in memory only, and a restart forgets them. One further quota, which all constraints share, is counted in the
// replicated state instead. The state survives a restart, and does not trust this node's clock.
type quotaEnforcer struct {
	store          Store
	machine        *state.Machine
	slot           string // of this node
	logger         *slog.Logger
	stepsOverQuota prometheus.Counter
	rateLimits     policyRateLimits

	mu          sync.Mutex // guards all of the following fields
	machines    spenders
	constraints spenders
	policies    spenders // a separate table, so that invented constraints cannot evict a policy

	costlySteps, debugCostlySteps spenders // by machine; see spendSteps
	stepRates, debugStepRates     spenders // by machine; see limitStepRate

	refusedMachines, refusedBindings recentRefusals // a binding is a constraint or a policy
}

// recentRefusals holds the spenders that were refused because their own quota was used up.
type recentRefusals map[*spending]quotaRefusal

type quotaRefusal struct {
	at     time.Time
	quotas api.ReleaseQuotas
}

// refusalWindow is how long a refusal counts as recent. It equals the window of the alert for refused keys.
const refusalWindow = 15 * time.Minute

// noteRefusal records that a spender was refused. It remembers at most api.MaxAtQuota spenders.
func (r *recentRefusals) noteRefusal(who *spending, limits api.ReleaseQuotas, now time.Time) {
	if *r == nil {
		*r = recentRefusals{}
	}
	if _, known := (*r)[who]; known || r.countRecent(limits, now) < api.MaxAtQuota {
		(*r)[who] = quotaRefusal{now, limits}
	}
}

// countRecent returns the number of recently refused spenders. It first forgets the refusals that are old, or that were
// made under other quotas.
func (r recentRefusals) countRecent(limits api.ReleaseQuotas, now time.Time) int {
	maps.DeleteFunc(r, func(_ *spending, last quotaRefusal) bool {
		return last.quotas != limits || now.Sub(last.at) > refusalWindow
	})
	return len(r)
}

// countAtQuota counts the recently refused machines, and the recently refused constraints and policies. It returns no names,
// because the result is public.
func (q *quotaEnforcer) countAtQuota(limits api.ReleaseQuotas, now time.Time) (machines, bindings int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.refusedMachines.countRecent(limits, now), q.refusedBindings.countRecent(limits, now)
}

// spender identifies the owner of a quota: a machine, a constraint or a policy. A machine has a separate quota for each
// policy, and one for all constraints.
type spender struct {
	policy [32]byte // zero for constraints
	id     [32]byte // the machine's platform id, or the hash of the constraint; zero for a policy
}

// spending is the used part of one spender's quota.
type spending struct {
	used       float64   // in key releases or register steps
	refilledAt time.Time // when used was last reduced
	loggedAt   time.Time // when the last warning about this quota was logged
}

// spenders is a table in two halves. When the newer half is full, the older half is forgotten. To fill a table of machines, an
// attacker needs tens of thousands of genuine machines. A table of constraints is easy to fill with invented constraints. But that
// gains nothing, because a new constraint has a full quota anyway.
type spenders struct{ newer, older map[spender]*spending }

const maxSpenders = 1 << 15 // in each half

const quotaPeriodSeconds = 24 * 60 * 60

// spendingOf returns a spender's entry. It first refills the entry, at a rate of one full quota per day.
func (s *spenders) spendingOf(who spender, now time.Time, quota uint64) *spending {
	u := s.newer[who]
	if u == nil {
		u = s.older[who]
		if u == nil {
			u = &spending{refilledAt: now}
		}
		if s.newer == nil || len(s.newer) >= maxSpenders {
			s.older = s.newer
			s.newer = map[spender]*spending{}
		}
		s.newer[who] = u
	}
	if elapsed := now.Sub(u.refilledAt).Seconds(); elapsed > 0 {
		refill := elapsed * float64(quota) / quotaPeriodSeconds
		used := min(u.used, float64(quota)) // the operators may have lowered the quota
		u.used = max(0, used-refill)
		u.refilledAt = now
	}
	return u
}

// chargeRelease counts a key release against the quotas and the policy's rate limit. If a limit is reached, it counts nothing,
// and returns a *quotaError or errRateLimit. A release counts only once, so a caller that repeats a decision sets charged. Only
// the quota that all constraints share is then checked again.
func (q *quotaEnforcer) chargeRelease(c condition, a *evidence.Assessment, platform attest.Platform, charged bool) error {
	limits, sharedFree := q.machine.ReleaseQuotas(q.slot, a.Now())
	hasQuotas := limits != api.ReleaseQuotas{}
	if hasQuotas && c.policy == nil && sharedFree == 0 {
		return sharedQuotaError(limits)
	}
	if charged {
		return nil
	}
	if !hasQuotas {
		if !q.rateLimits.allowRelease(c, a.Now()) {
			return errRateLimit
		}
		return nil
	}
	return q.spendKey(c, platform, limits, sharedFree, a.Now())
}

// spendKey is chargeRelease for a cluster that has quotas. The argument sharedFree is what remains of the quota that all
// constraints share.
func (q *quotaEnforcer) spendKey(c condition, platform attest.Platform, limits api.ReleaseQuotas, sharedFree uint64, now time.Time) error {
	platformID := platform.ID()
	machineQuota, flag := machineKeyQuota(platform, limits)
	machine := spender{id: platformID}
	// A release counts against two quotas: that of the machine, and that of the binding, which is the constraint or policy.
	var binding spender
	bindings := &q.constraints
	if c.policy != nil {
		machine.policy = c.policy.ID
		binding.policy = c.policy.ID
		bindings = &q.policies
	} else {
		binding.id = sha256.Sum256([]byte(c.binding.Text))
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	machineUsage := q.machines.spendingOf(machine, now, machineQuota)
	bindingUsage := bindings.spendingOf(binding, now, limits.Binding)
	if machineUsage.used+1 > float64(machineQuota) {
		q.refusedMachines.noteRefusal(machineUsage, limits, now)
		return q.logQuotaUsedUp(machineUsage, &quotaError{"this machine", machineQuota, flag}, platformID)
	}
	if bindingUsage.used+1 > float64(limits.Binding) {
		name := "the constraint"
		if c.policy != nil {
			name = "policy " + c.policy.Name
		}
		q.refusedBindings.noteRefusal(bindingUsage, limits, now)
		return q.logQuotaUsedUp(bindingUsage, &quotaError{name, limits.Binding, "binding"}, platformID)
	}
	if c.policy == nil {
		inReserve := sharedFree < limits.Constraints/reserveDivisor
		inLastHalfOfReserve := sharedFree < limits.Constraints/(2*reserveDivisor)
		heavyUser := machineUsage.used > float64(machineQuota)/newcomerDivisor
		onAWS := platform.InstanceID != ""
		if (inReserve && heavyUser) || (inLastHalfOfReserve && onAWS) {
			return q.logQuotaUsedUp(machineUsage, sharedQuotaError(limits), platformID)
		}
	}
	if !q.rateLimits.allowRelease(c, now) {
		return errRateLimit
	}

	machineUsage.used++
	bindingUsage.used++
	return nil
}

// quotaLogInterval is the time in which half of a quota refills.
const quotaLogInterval = 12 * time.Hour

// logQuotaUsedUp logs a warning, at most once per quotaLogInterval for each spender. It returns e.
func (q *quotaEnforcer) logQuotaUsedUp(usage *spending, e *quotaError, platform [32]byte) error {
	now := usage.refilledAt // spendingOf has just advanced it to the current time
	if now.Sub(usage.loggedAt) >= quotaLogInterval {
		usage.loggedAt = now
		q.logger.Warn("a quota for key releases is used up", "by", e.subject, "quota", e.quota, slog.String("platform", api.ID(platform).String()))
	}
	return e
}
