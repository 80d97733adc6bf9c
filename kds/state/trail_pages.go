package state

import (
	"sort"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// maxPageLines keeps a page of the longest records within api.MaxReplyBody.
const maxPageLines = 256

var errCursorBeyondEnd = api.NewProblem(api.CodeBadRequest, "the cursor is beyond the end of the audit trail; it was edited, "+
	"or is from a history that this cluster does not continue. Read the trail again without it")

// TrailPage returns the gaps and lines of a policy's audit trail that follow a cursor. The lines have no openings, and their
// records are read only. The error for a cursor beyond the end is an *api.Problem.
func (m *Machine) TrailPage(p *Policy, after api.AuditCursor) (api.AuditPage, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	d := &m.data
	t := d.trails.copyOfTrail(p)
	recoveries, ok := d.recoveriesAfter(after)
	if !ok || (len(recoveries) == 0 && after.Number > t.lastNumber()) {
		return api.AuditPage{}, errCursorBeyondEnd
	}

	page := api.AuditPage{ClusterID: d.clusterID, Next: after}
	page.Next.Policy = p.ID
	if t.startedLate && after == (api.AuditCursor{}) {
		page.Gaps = append(page.Gaps, api.AuditGap{Reason: api.GapBeforeTrail})
	}
	end, recoveryFollows := d.passGaps(&page, t, recoveries)
	for page.Next.Number < end && len(page.Lines) < maxPageLines {
		line := t.lines.at(int(page.Next.Number - t.evicted))
		page.Next.Number++
		page.Lines = append(page.Lines, api.AuditLine{Number: page.Next.Number, Index: line.Index, Record: line.Record})
	}
	page.More = recoveryFollows || page.Next.Number < end
	return page, nil
}

// recoveriesAfter returns the recoveries that a cursor has not passed. It returns false for a cursor of a later epoch.
func (d *data) recoveriesAfter(cursor api.AuditCursor) ([]trailRecovery, bool) {
	all := d.trails.recoveries
	for i, r := range all {
		if r.Epoch == cursor.Epoch && d.rootOfRecovery(r) == cursor.Root {
			return all[i+1:], true
		}
		if r.Epoch >= cursor.Epoch { // the cursor is from before the first recovery, or from an epoch that was abandoned
			return all[i:], true
		}
	}
	return nil, cursor.Epoch == 0
}

// rootOfRecovery returns the id of the root that a recovery added. It is zero until CommitRoots, before which no node serves.
func (d *data) rootOfRecovery(r trailRecovery) api.ID {
	if r.Generation > uint64(len(d.rootIDs)) {
		return api.ID{}
	}
	return d.rootIDs[r.Generation-1]
}

// passGaps moves page.Next over the recoveries and evicted lines that come before the next stored line, and reports them in
// page.Gaps. It returns the number of the last line before the next recovery, or else that of the trail's last line.
func (d *data) passGaps(page *api.AuditPage, t *trail, recoveries []trailRecovery) (end uint64, recoveryFollows bool) {
	cursor := &page.Next
	end = t.lastNumber()
	firstUnread := cursor.Number + 1 // 0 if it is unknown
	for _, r := range recoveries {
		storedBefore := sort.Search(t.lines.len(), func(i int) bool { return t.lines.at(i).Index >= r.LogSize })
		lastBefore := t.evicted + uint64(storedBefore)
		if storedBefore > 0 && cursor.Number < lastBefore {
			end = lastBefore
			recoveryFollows = true
			break
		}
		page.Gaps = append(page.Gaps, api.AuditGap{Reason: api.GapRecovery, Epoch: r.Epoch, LossAccepted: r.LossAccepted})
		cursor.Epoch = r.Epoch
		cursor.Root = d.rootOfRecovery(r)

		// The reader may have seen lines that the recovery lost. Their numbers now belong to other lines, so go back.
		cursor.Number = min(cursor.Number, lastBefore)
		firstUnread = min(firstUnread, lastBefore+1)
		if t.lastEvictedIndex >= r.LogSize && firstUnread > 1 { // the place of the recovery has been evicted too
			firstUnread = 0
		}
	}
	if t.evicted > 0 && firstUnread <= t.evicted {
		page.Gaps = append(page.Gaps, api.AuditGap{Reason: api.GapEvicted, First: firstUnread, Last: t.evicted})
		cursor.Number = t.evicted
	}
	return end, recoveryFollows
}

// NewestPolicyCreation returns the latest time of a policy's first statement, among those that the state still has, or zero.
func (m *Machine) NewestPolicyCreation() (newest time.Time) {
	m.mu.RLock()
	policies := m.data.policies
	m.mu.RUnlock()
	for _, stored := range policies.byID.iterateFrom(nil) {
		p := stored.(*Policy)
		for _, step := range append([]Step{p.InForce}, p.Past...) {
			signed := time.Unix(step.Time, 0)
			if step.Number == 1 && signed.After(newest) {
				newest = signed
			}
		}
	}
	return newest
}
