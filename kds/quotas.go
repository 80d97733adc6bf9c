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

// quotaError says whose quota is used up.
type quotaError struct {
	whose string // as the subject of a sentence
	quota uint64
	what  string // the flag that changes it
}

func (e *quotaError) Error() string {
	return fmt.Sprintf("%s has had the %d keys that this node releases in a day, and nothing was released; they come back evenly, so ask again in a moment. "+
		"Operators change the quota with 'claviger cluster quotas --%s'", e.whose, e.quota, e.what)
}

func sharedQuota(set api.ReleaseQuotas) *quotaError {
	return &quotaError{"everybody with a constraint, together,", set.Constraints, "constraints"}
}

// newcomer is the part of its own quota that a machine gets when only the last eighth of what all constraints share is left. So a few
// machines that ask without end keep no others out.
const (
	newcomer = 100
	lastPart = 8
)

// quotas hold clients to the operators' quotas. What all constraints share is counted by the state, which outlasts this process and does not
// believe its clock. Who has taken how much of that is known here only, and forgotten at a restart.
type quotas struct {
	mu       sync.Mutex
	machines spenders
	bindings spenders // constraints
	policies spenders // apart from them, because made-up constraints must not displace a policy

	steppers, debugSteppers spenders // machines; see spendSteps
	paced, debugPaced       spenders // machines; see paceSteps

	refusedMachines, refusedBindings refusals
}

// refusals say who was refused lately for a quota of their own.
type refusals map[*spending]quotaRefusal

type quotaRefusal struct {
	at time.Time
	by api.ReleaseQuotas
}

// lately is as long as the alarm for refused keys looks back.
const lately = 15 * time.Minute

// note remembers a refusal, of api.MaxAtQuota spenders at most.
func (r *refusals) note(who *spending, by api.ReleaseQuotas, now time.Time) {
	if *r == nil {
		*r = refusals{}
	}
	if _, known := (*r)[who]; known || r.count(by, now) < api.MaxAtQuota {
		(*r)[who] = quotaRefusal{now, by}
	}
}

// count forgets the refusals that are old, or by other quotas than today's, and counts the rest.
func (r refusals) count(set api.ReleaseQuotas, now time.Time) int {
	maps.DeleteFunc(r, func(_ *spending, last quotaRefusal) bool { return last.by != set || now.Sub(last.at) > lately })
	return len(r)
}

// atQuota counts the machines, and the constraints and policies, that were refused lately. Anybody may ask, so it names nobody.
func (q *quotas) atQuota(set api.ReleaseQuotas, now time.Time) (machines, bindings int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.refusedMachines.count(set, now), q.refusedBindings.count(set, now)
}

// spender is a machine, or a constraint or policy.
type spender struct {
	policy [32]byte // zero for constraints
	which  [32]byte // platform, or hash of the constraint
}

// spending is what somebody has had of a quota.
type spending struct {
	used  float64   // releases
	since time.Time // until then all that came back is counted
	told  time.Time // when the log said that it was too much
}

// spenders are remembered in two halves: when the newer one is full, the older one is forgotten. That takes tens of thousands of genuine
// machines. Constraints are easily made up, but who makes up another one gains nothing by the end of the first.
type spenders struct{ new, old map[spender]*spending }

const maxSpenders = 1 << 15 // in each half

const secondsOfQuota = 24 * 60 * 60

// of returns what somebody has had by now, of so many in a day.
func (s *spenders) of(who spender, now time.Time, quota uint64) *spending {
	u := s.new[who]
	if u == nil {
		if u = s.old[who]; u == nil {
			u = &spending{since: now}
		}
		if s.new == nil || len(s.new) >= maxSpenders {
			s.old, s.new = s.new, map[spender]*spending{}
		}
		s.new[who] = u
	}
	if passed := now.Sub(u.since).Seconds(); passed > 0 {
		u.used, u.since = max(0, min(u.used, float64(quota))-passed*float64(quota)/secondsOfQuota), now
	}
	return u
}

// ration returns nil if a release is within the quotas and the pace of its policy. If not, the error is a *quotaError or errPace, and nothing
// is counted. A release counts once: a decision that is made again has placed set.
func (s *Service) ration(b condition, a *evidence.Assessment, on attest.Platform, placed bool) error {
	set, free := s.machine.ReleaseQuotas(s.slot, a.Now())
	limited := set != api.ReleaseQuotas{}
	switch {
	case limited && b.policy == nil && free == 0:
		return sharedQuota(set)
	case placed:
		return nil
	case !limited && !s.pace.allows(b, a.Now()):
		return errPace
	case !limited:
		return nil
	}
	platform := on.ID()
	own, _ := keysOf(on, set)
	q := &s.quotas
	machine, binding, among := spender{which: platform}, spender{}, &q.bindings
	if b.policy != nil {
		machine.policy, binding.policy, among = b.policy.ID, b.policy.ID, &q.policies
	} else {
		binding.which = sha256.Sum256([]byte(b.binding.Text))
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	one, all := q.machines.of(machine, a.Now(), own), among.of(binding, a.Now(), set.Binding)
	switch {
	case one.used+1 > float64(own):
		q.refusedMachines.note(one, set, a.Now())
		return s.spent(one, &quotaError{"this machine", own, "machine"}, platform)
	case all.used+1 > float64(set.Binding):
		name := "the constraint"
		if b.policy != nil {
			name = "policy " + b.policy.Name
		}
		q.refusedBindings.note(all, set, a.Now())
		return s.spent(all, &quotaError{name, set.Binding, "binding"}, platform)
	case b.policy == nil && free < set.Constraints/lastPart && one.used > float64(own)/newcomer:
		return s.spent(one, sharedQuota(set), platform)
	}
	if !s.pace.allows(b, a.Now()) {
		return errPace
	}
	one.used, all.used = one.used+1, all.used+1
	return nil
}

// tellAgain is when half of a quota has come back.
const tellAgain = 12 * time.Hour

// spent tells the operators who has used a quota up, and not with each request that is refused.
func (s *Service) spent(u *spending, e *quotaError, platform [32]byte) error {
	if u.since.Sub(u.told) >= tellAgain {
		u.told = u.since
		s.logger.Warn("a quota for releases is used up", "by", e.whose, "quota", e.quota, slog.String("platform", api.ID(platform).String()))
	}
	return e
}
