package state

import (
	"cmp"
	"maps"
	"slices"
)

const (
	trailsCapacity = 32 << 20 // bytes that the lines of all trails share
	evictionBytes  = 1 << 20  // freed at once, because an eviction looks at every trail
)

// evictDownTo drops the oldest lines until the trails have at most target bytes. It takes from the teams that use the most, and
// within a team from the largest trails. So a team gains no space by creating more policies.
func (s *trails) evictDownTo(target int) {
	trailsByTeam := map[string][]*trail{}
	bytesByTeam := map[string]int{}
	for t := range s.allTrails() {
		if t.usedBytes > 0 {
			trailsByTeam[t.team] = append(trailsByTeam[t.team], t)
			bytesByTeam[t.team] += t.usedBytes
		}
	}
	share := fairShare(slices.Collect(maps.Values(bytesByTeam)), target)
	for _, team := range slices.Sorted(maps.Keys(trailsByTeam)) {
		if bytesByTeam[team] > share {
			s.evictFromTeam(trailsByTeam[team], share)
		}
	}
}

// evictFromTeam drops lines until the given trails have at most target bytes.
func (s *trails) evictFromTeam(list []*trail, target int) {
	slices.SortStableFunc(list, func(a, b *trail) int { return cmp.Compare(b.usedBytes, a.usedBytes) })
	sizes := make([]int, len(list))
	total := 0
	for i, t := range list {
		sizes[i] = t.usedBytes
		total += t.usedBytes
	}
	share := fairShare(sizes, target)
	for _, t := range list {
		if total <= target {
			return
		}
		trimmed := t.trimmedTo(share)
		total -= t.usedBytes - trimmed.usedBytes
		s.storeTrail(trimmed)
	}
}

// fairShare returns the highest limit such that the sizes, each cut to that limit, add up to at most capacity. This is max-min
// fairness. It sorts sizes.
func fairShare(sizes []int, capacity int) int {
	slices.Sort(sizes)
	left := capacity
	for i, size := range sizes {
		share := left / (len(sizes) - i)
		if size > share {
			return share
		}
		left -= size
	}
	return capacity
}

// trimmedTo returns a copy of the trail with the newest lines that fit into limit bytes.
func (t *trail) trimmedTo(limit int) *trail {
	next := *t
	count := 0
	for next.usedBytes > limit {
		oldest := t.lines.at(count)
		next.usedBytes -= oldest.size()
		next.lastEvictedIndex = oldest.Index
		count++
	}
	next.evicted += uint64(count)
	next.lines.dropOldest(count)
	return &next
}

// TrailUse returns how many bytes the audit trails use and may use, and how many of their lines have been evicted.
func (m *Machine) TrailUse() (used, capacity int, evicted uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.trails.usedBytes, trailsCapacity, m.data.trails.evictedLines
}
