package state

import (
	"math/rand/v2"
	"testing"
)

// Snapshots hold copies of a lineQueue. After random pushes and drops, every earlier copy must still have its original lines in order.
func TestLineQueueKeepsItsOrderAndItsOlderCopies(t *testing.T) {
	t.Parallel()
	type version struct {
		queue      lineQueue
		first, end int // the queue holds the indexes from first up to end
	}
	random := rand.New(rand.NewPCG(1, 2))
	counts := []int{0, 1, 7, linesPerBlock - 1, linesPerBlock, linesPerBlock + 1, 3 * linesPerBlock}
	var current version
	var versions []version
	for range 400 {
		count := counts[random.IntN(len(counts))]
		if random.IntN(2) == 0 {
			count = min(count, current.end-current.first)
			current.queue.dropOldest(count)
			current.first += count
		} else {
			for range count {
				current.queue.push(trailLine{Index: uint64(current.end)})
				current.end++
			}
		}
		versions = append(versions, current)
	}
	for step, v := range versions {
		if v.queue.len() != v.end-v.first {
			t.Fatalf("step %d: %d lines, want %d", step, v.queue.len(), v.end-v.first)
		}
		for i := range v.queue.len() {
			if got := v.queue.at(i).Index; got != uint64(v.first+i) {
				t.Fatalf("step %d: line %d has the index %d, want %d", step, i, got, v.first+i)
			}
		}
	}
}
