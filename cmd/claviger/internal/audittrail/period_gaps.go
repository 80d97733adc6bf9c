package audittrail

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// The reasons of gaps that only a report has.
const (
	gapStatements = "statements"
	gapSignatures = "signatures"
	gapReleases   = "releases"
)

// periodGap is a range of time of which the report may lack something.
type periodGap struct {
	span
	Reason string `json:"reason"`
	Detail string `json:"detail"`
	Epoch  uint64 `json:"epoch,omitempty"` // that a recovery began

	isLoss bool
}

func selectGaps(period span, gaps []periodGap) []periodGap {
	selected := []periodGap{}
	for _, g := range gaps {
		if !g.Until.IsZero() && g.Until.Before(g.From) { // the nodes' clocks disagree
			g.From, g.Until = g.Until, g.From
		}
		if g.touches(period) {
			selected = append(selected, g)
		}
	}
	slices.SortStableFunc(selected, func(a, b periodGap) int { return a.From.Compare(b.From) })
	return selected
}

// recoveryGaps returns a gap for each recovery since the policy's creation, oldest first. No journal or collector can close it,
// because nothing proves that they have all that was lost.
func recoveryGaps(c *api.Cluster, timeline []*history.Applied, t *joinedTrail) (gaps []periodGap) {
	for epoch := uint64(2); epoch <= c.Epoch; epoch++ {
		at := slices.IndexFunc(c.Losses, func(l api.LossyRecovery) bool { return l.Epoch == epoch })
		precedesPolicy := timeline[0].Kind == govern.Create && timeline[0].Epoch >= epoch
		if precedesPolicy || (at < 0 && !slices.Contains(t.recoveries, epoch)) {
			continue
		}
		g := periodGap{Reason: api.GapRecovery, Epoch: epoch, isLoss: at >= 0}
		g.Detail = fmt.Sprintf("epoch %d began with a recovery, which has lost entries only if it used outdated disks", epoch)
		source := epoch - 1
		if g.isLoss {
			g.Detail = fmt.Sprintf("epoch %d began with a restore that lost entries, so statements and key releases may be missing", epoch)
			source = cmp.Or(c.Losses[at].SourceEpoch, source)
		}
		g.span = span{lastSurvivor(source, epoch, timeline, t), firstEventOf(epoch, timeline, t)}
		gaps = append(gaps, g)
	}
	return gaps
}

// lastSurvivor returns the time of the last event that a recovery from the epoch source is known to have kept, or zero.
func lastSurvivor(source, epoch uint64, timeline []*history.Applied, t *joinedTrail) (last time.Time) {
	for _, a := range timeline {
		// A creation may have been lost and repeated.
		if a.Epoch <= source && !a.Lost && !a.Unproven && a.Kind != govern.Create {
			last = a.NotBefore
		}
	}
	for _, r := range slices.Backward(t.releases) {
		if r.epoch <= source && (r.inCluster || r.number < t.firstNumber[epoch]) {
			return slices.MaxFunc([]time.Time{last, r.time}, time.Time.Compare)
		}
	}
	return last
}

// firstEventOf returns a time from which an epoch is known again, or zero.
func firstEventOf(epoch uint64, timeline []*history.Applied, t *joinedTrail) (first time.Time) {
	if at := slices.IndexFunc(t.releases, func(r *release) bool { return r.epoch >= epoch }); at >= 0 {
		first = t.releases[at].time
	}
	if t.lastEvicted > 0 && t.firstNumber[epoch] == 0 {
		return first // the epoch's first lines may be missing unnoticed, because lost lines have the same numbers
	}
	at := slices.IndexFunc(timeline, func(a *history.Applied) bool { return a.Epoch >= epoch && !a.Time.IsZero() })
	if at >= 0 && (first.IsZero() || timeline[at].Time.Before(first)) {
		return timeline[at].Time
	}
	return first
}

// statementGaps returns the holes in the chain of statements and in their signatures, and the handovers.
func statementGaps(timeline []*history.Applied) (gaps []periodGap) {
	previous := &history.Applied{}
	for i, a := range timeline {
		if a.Kind == govern.SettleHandover && !a.Handover.Reject {
			gaps = append(gaps, periodGap{span: span{From: a.NotBefore}, Reason: gapHandedOver, Detail: handoverGap(a.Event).Detail})
		}
		lacksSignatures := a.Before != nil && uint64(len(a.By)) < a.Before.Approvers.Threshold
		if lacksSignatures || a.Time.IsZero() {
			detail := fmt.Sprintf("the journals lack the time or signatures of statement %d: pass another approver's --journal", a.Number)
			gaps = append(gaps, periodGap{span: span{a.NotBefore, a.NotAfter}, Reason: gapSignatures, Detail: detail})
		}
		if a.Parent == nil && a.Kind != govern.Create {
			g := periodGap{span: span{previous.NotBefore, a.NotAfter}, Reason: gapStatements}
			g.Detail = fmt.Sprintf("the cluster has dropped the statements before number %d, and no journal leads to it: "+
				"pass another approver's --journal", a.Number)
			// The allowed builds stay unknown until the next document.
			if next := slices.IndexFunc(timeline[i:], func(a *history.Applied) bool { return a.Document != nil && !a.Lost }); next >= 0 {
				g.Until = timeline[i+next].NotAfter
			}
			gaps = append(gaps, g)
		}
		if !a.Lost {
			previous = a
		}
	}
	return gaps
}

// numberGaps returns the holes in the numbers of the key releases.
func (t *joinedTrail) numberGaps() (gaps []periodGap) {
	addMissing := func(first, last uint64, when span) {
		detail := fmt.Sprintf("key releases %d to %d are neither in the cluster nor in a --trail", first, last)
		gaps = append(gaps, periodGap{span: when, Reason: gapReleases, Detail: detail})
	}
	previous := &release{}
	for _, r := range t.releases {
		if r.number > previous.number+1 {
			addMissing(previous.number+1, r.number-1, span{previous.time, r.time})
		}
		previous = r
	}
	if t.lastEvicted > previous.number {
		addMissing(previous.number+1, t.lastEvicted, span{From: previous.time})
	}
	if t.startedLate {
		g := periodGap{Reason: api.GapBeforeTrail, Detail: describeGap(api.AuditGap{Reason: api.GapBeforeTrail})}
		if len(t.releases) > 0 {
			g.Until = t.releases[0].time
		}
		gaps = append(gaps, g)
	}
	return gaps
}
