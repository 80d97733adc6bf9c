package history

import (
	"cmp"
	"crypto/sha256"
	"slices"

	"github.com/claviger/claviger/raftstore"
)

// Relation describes how the older of two histories relates to the newer one.
type Relation string

// These are the possible relations.
const (
	// Equal means that both histories end at the same entry, and agree wherever they can be compared.
	Equal Relation = "equal"
	// Behind means that the older history is a prefix of the newer one. Its server was lagging, or its disk was rolled back.
	Behind Relation = "behind"
	// Diverged means that the older history ends with entries of another leader, which the newer history does not have. The newer
	// history would win an election, so those entries were never acknowledged, provided that the newer history is complete up to the
	// moment when its server stopped.
	Diverged Relation = "diverged"
	// Forked means that entries which are committed in one history are missing from the other, or that the histories have different
	// entries with the same index and term. No failure that Raft tolerates can cause this. Either an archive was rolled back after
	// others had built on it, or two epochs ran at the same time. Choosing either history loses entries that may have been
	// acknowledged.
	Forked Relation = "forked"
	// Unknown means that the entries which would decide the relation have been compacted in one of the histories. If Pair.Part,
	// the index of the first difference, is set, the histories are known to differ, but may be either Diverged or Forked.
	Unknown Relation = "unknown"
	// Unrelated means that the histories belong to different clusters or epochs.
	Unrelated Relation = "unrelated"
)

// Pair describes the relation between two histories. Older and Newer are their positions in the list that was passed to Compare.
type Pair struct {
	Older, Newer int
	Relation     Relation
	Agree        uint64 // the last index at which the histories are known to agree; 0 if there is none
	Part         uint64 // the first index at which they are known to differ; 0 if there is none
}

// Comparison is the result of Compare.
type Comparison struct {
	// Newest is the position in the list of the history to recover from, or -1 if no history is complete. It is the complete history
	// with the highest epoch, then the highest last term, and then the highest last index. Among equals, it is the first.
	Newest int
	Pairs  []Pair // one for each pair of histories, in the order of the list
}

// Compare finds the relation between each pair of histories, and the newest history.
func Compare(list []*History) Comparison {
	c := Comparison{Newest: -1}
	for i, h := range list {
		if h.Complete() != nil { // an error means that the history is incomplete
			continue
		}
		if c.Newest < 0 || compareRecency(h, list[c.Newest]) > 0 {
			c.Newest = i
		}
	}

	logs := make([]*comparableLog, len(list))
	for i, h := range list {
		logs[i] = newComparableLog(h)
	}
	for i := range list {
		for j := i + 1; j < len(list); j++ {
			older, newer := i, j
			if compareRecency(list[i], list[j]) > 0 {
				older, newer = j, i
			}
			p := relateLogs(logs[older], logs[newer])
			p.Older = older
			p.Newer = newer
			c.Pairs = append(c.Pairs, p)
		}
	}
	return c
}

// compareRecency returns a positive number if a is newer than b, a negative one if it is older, and otherwise 0. It compares the
// epochs first, and then the logs as a Raft election does.
func compareRecency(a, b *History) int {
	aIndex, aTerm := a.Last()
	bIndex, bTerm := b.Last()
	return cmp.Or(cmp.Compare(a.Chain.Epoch, b.Chain.Epoch), cmp.Compare(aTerm, bTerm), cmp.Compare(aIndex, bIndex))
}

// point holds the facts that a history has about one log index.
type point struct {
	term     uint64
	content  [32]byte // hash of the entry's type and data; valid if hasEntry is set
	hasEntry bool
	chain    [32]byte // running hash of the commands; valid if hasChain is set
	hasChain bool
}

// comparableLog is a history with the hashes that a comparison needs. It has a point for each entry of the log, and for the last
// index of the snapshot.
type comparableLog struct {
	h     *History
	sums  [][32]byte          // hash of the type and data of each element of h.Entries
	chain map[uint64][32]byte // running hash by log index; empty if the history is incomplete
}

func newComparableLog(h *History) *comparableLog {
	log := &comparableLog{h: h, chain: map[uint64][32]byte{}}
	for i := range h.Entries {
		e := &h.Entries[i]
		log.sums = append(log.sums, sha256.Sum256(append([]byte{e.Type}, e.Data...)))
	}
	if h.Complete() != nil { // the history is incomplete
		return log
	}

	var snapshotIndex uint64
	var hash [32]byte
	if s := h.Snapshot; s != nil {
		snapshotIndex = s.Index
		hash = s.chain
		log.chain[snapshotIndex] = hash
	}
	for i := range h.Entries {
		e := &h.Entries[i]
		if e.Index <= snapshotIndex {
			continue
		}
		if e.Type == Command {
			hash = raftstore.ExtendChain(hash, e.Index, e.Term, e.Data)
		}
		log.chain[e.Index] = hash
	}
	return log
}

// pointAt returns the point at a log index, and reports whether the history has one there.
func (log *comparableLog) pointAt(index uint64) (point, bool) {
	var out point
	known := false
	if s := log.h.Snapshot; s != nil && s.Index == index {
		known = true
		out.term = s.Term
	}
	list := log.h.Entries
	if len(list) > 0 && index >= list[0].Index && index-list[0].Index < uint64(len(list)) {
		i := index - list[0].Index
		known = true
		out.term = list[i].Term
		out.hasEntry = true
		out.content = log.sums[i]
	}
	out.chain, out.hasChain = log.chain[index]
	return out, known
}

// knownIndexes returns the indexes at which the log has a point, in ascending order.
func (log *comparableLog) knownIndexes() []uint64 {
	var out []uint64
	if s := log.h.Snapshot; s != nil {
		out = append(out, s.Index)
	}
	for i := range log.h.Entries {
		out = append(out, log.h.Entries[i].Index)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// agreesWith reports whether two points have the same term, and the same hashes as far as both have them.
func (a point) agreesWith(b point) bool {
	contentDiffers := a.hasEntry && b.hasEntry && a.content != b.content
	chainDiffers := a.hasChain && b.hasChain && a.chain != b.chain
	return a.term == b.term && !contentDiffers && !chainDiffers
}

// relateLogs compares two histories at every index that both have. By Raft's log matching property, two logs with the same term
// at the same index are identical up to that index. relateLogs verifies this wherever it can, and reports a violation as Forked.
func relateLogs(older, newer *comparableLog) Pair {
	if older.h.Chain.ClusterID != newer.h.Chain.ClusterID || older.h.Chain.Epoch != newer.h.Chain.Epoch {
		return Pair{Relation: Unrelated}
	}

	var p Pair
	var forked, compared bool
	for _, i := range older.knownIndexes() {
		olderPoint, _ := older.pointAt(i)
		newerPoint, inBoth := newer.pointAt(i)
		if !inBoth {
			continue
		}
		compared = true
		switch {
		case olderPoint.agreesWith(newerPoint) && p.Part == 0: // no difference has been found yet
			p.Agree = i
		case olderPoint.agreesWith(newerPoint):
			forked = true // the logs agree again after they have differed
		default:
			if p.Part == 0 {
				p.Part = i
			}
			if olderPoint.term == newerPoint.term {
				forked = true // the same index and term have different contents
			}
		}
	}

	olderLast, _ := older.h.Last()
	newerLast, _ := newer.h.Last()
	olderSnapshot := older.h.Snapshot
	switch {
	case forked || lacksCommittedEntries(older.h, newer.h, p.Part):
		p.Relation = Forked
	case p.Part > 0 && (olderSnapshot == nil || p.Agree >= olderSnapshot.Index):
		// The difference begins after the older history's snapshot, if it has one.
		p.Relation = Diverged
	case p.Part > 0: // the difference may begin within the older history's snapshot, which is committed
		p.Relation = Unknown
	case !compared: // the histories have no index in common
		p.Relation = Unknown
	case p.Agree == olderLast && olderLast == newerLast:
		p.Relation = Equal
	case p.Agree == olderLast:
		p.Relation = Behind
	default:
		p.Relation = Unknown
	}
	return p
}

// lacksCommittedEntries reports whether the newer history is missing entries that the older history's snapshot covers. A snapshot
// holds only committed entries, so the newer history must contain them all. The reverse check is not needed, because the newer
// history's snapshot may replace uncommitted entries of the older log. firstDifference is Pair.Part.
func lacksCommittedEntries(older, newer *History, firstDifference uint64) bool {
	s := older.Snapshot
	if s == nil {
		return false
	}
	newerLast, _ := newer.Last()
	differsWithinSnapshot := firstDifference > 0 && firstDifference <= s.Index
	return differsWithinSnapshot || newerLast < s.Index
}
