package recovery

import (
	"fmt"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore/history"
)

// comparison relates a history (the log of one old server) to the newest one.
type comparison struct {
	relation   history.Relation
	divergesAt uint64 // the index of the first entry that differs
}

func usableHistories(list []*History) (usable []*History) {
	for _, h := range list {
		if h.Problem == "" {
			usable = append(usable, h)
		}
	}
	return usable
}

// compareHistories returns the newest history, or nil if none is usable. It records in each other history how it relates to
// the newest.
func compareHistories(all []*History) (newest *History) {
	list := usableHistories(all)
	logs := make([]*history.History, len(list))
	for i, h := range list {
		logs[i] = h.log
		h.forkedFrom = api.ID{}
		h.comparison = comparison{}
		h.Verdict = ""
	}
	c := history.Compare(logs)
	if c.Newest < 0 { // no history is usable
		return nil
	}
	newest = list[c.Newest]
	newest.Verdict = "newest"
	for _, p := range c.Pairs {
		older, newer := list[p.Older], list[p.Newer]
		if p.Relation == history.Forked {
			older.forkedFrom = newer.Server
			newer.forkedFrom = older.Server
		}
		result := comparison{relation: p.Relation, divergesAt: p.Part}
		switch newest {
		case newer:
			older.setComparison(result, newest)
		case older:
			newer.setComparison(result, newest)
		}
	}
	return newest
}

func (h *History) setComparison(c comparison, newest *History) {
	h.comparison = c
	h.Verdict = h.describeComparison(newest)
}

func (h *History) describeComparison(newest *History) string {
	c := h.comparison
	last := h.LastEntry.Index
	switch c.relation {
	case history.Equal:
		return "equal to the newest"
	case history.Behind:
		return fmt.Sprintf("behind by %d entries: an outdated copy, or the node lagged", newest.LastEntry.Index-last)
	case history.Diverged:
		return fmt.Sprintf("diverged after %d: entries %d to %d are from a deposed leader", c.divergesAt-1, c.divergesAt, last)
	case history.Forked:
		return fmt.Sprintf("FORKED at %d: it has committed entries that the newest history lacks", c.divergesAt)
	case history.Unknown:
		return "cannot be compared: the common entries were compacted into snapshots"
	case history.Unrelated:
		return fmt.Sprintf("from epoch %d, which has ended", h.Epoch)
	}
	return string(c.relation)
}

// describeLoss describes the entries that are lost if the new epoch continues h. The result is empty if this enclave sees no
// loss.
//
// An unusable history of h's epoch is ignored, like a missing disk, unless its log ends later than h's log. That counts as a
// loss, because such a log may be genuine: it may need another build, or may have lost its beginning.
func (h *History) describeLoss(newest *History, all []*History) string {
	if h != newest && h.comparison.relation != history.Equal {
		return fmt.Sprintf("the history of server %.16s is not the newest (%s): that of server %.16s is", h.Server, h.Verdict, newest.Server)
	}
	// Any fork in the epoch counts. A history holds only one side of a fork, and its snapshot may hide the place where the
	// fork begins.
	for _, other := range all {
		if other.Epoch == h.Epoch && !other.forkedFrom.IsZero() {
			return fmt.Sprintf(
				"the histories of servers %.16s and %.16s have different committed entries: one was rolled back, or belongs to a fork of the cluster",
				other.Server, other.forkedFrom)
		}
	}
	for _, other := range all {
		if other.Epoch == h.Epoch && h.LastEntry.isBehind(other.lastUnreplayed) {
			return fmt.Sprintf("the log of server %.16s extends to entry %d of term %d, and cannot be used: %s: %s",
				other.Server, other.lastUnreplayed.Index, other.lastUnreplayed.Term, other.Path, other.Problem)
		}
		if other.Problem != "" && other.Epoch > h.Epoch {
			return fmt.Sprintf("epoch %d has been opened after that of server %.16s, and nothing of it can be used: %s: %s",
				other.Epoch, h.Server, other.Path, other.Problem)
		}
	}
	return ""
}
