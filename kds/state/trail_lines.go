package state

import "slices"

// linesPerBlock limits how many lines an eviction or an append may have to copy. A single array for a full trail has megabytes,
// and copying it would hold up Apply for milliseconds.
const linesPerBlock = 512

// lineQueue holds the lines of a trail, oldest first. Copies of the state share its arrays. That is safe, because only Apply
// appends to them, and does so beyond the end of the slices that each older copy holds.
type lineQueue struct {
	oldest []trailLine   // what an eviction has left of a block
	blocks [][]trailLine // of linesPerBlock lines each
	newest []trailLine   // fewer than linesPerBlock
}

func (q *lineQueue) len() int { return len(q.oldest) + len(q.blocks)*linesPerBlock + len(q.newest) }

// at returns the line that follows i older ones.
func (q *lineQueue) at(i int) *trailLine {
	if i < len(q.oldest) {
		return &q.oldest[i]
	}
	i -= len(q.oldest)
	if block := i / linesPerBlock; block < len(q.blocks) {
		return &q.blocks[block][i%linesPerBlock]
	}
	return &q.newest[i-len(q.blocks)*linesPerBlock]
}

func (q *lineQueue) push(line trailLine) {
	q.newest = append(q.newest, line)
	if len(q.newest) == linesPerBlock {
		q.blocks = append(q.blocks, q.newest)
		q.newest = make([]trailLine, 0, linesPerBlock)
	}
}

// dropOldest removes count lines. It copies each array that it cuts, because the old one would keep their records in memory.
func (q *lineQueue) dropOldest(count int) {
	for count > len(q.oldest) && len(q.blocks) > 0 {
		count -= len(q.oldest)
		q.oldest = q.blocks[0]
		q.blocks = q.blocks[1:]
	}
	fromOldest := min(count, len(q.oldest))
	q.oldest = orNil(slices.Clone(q.oldest[fromOldest:]))
	q.blocks = orNil(slices.Clone(q.blocks))
	q.newest = orNil(slices.Clone(q.newest[count-fromOldest:]))
}
