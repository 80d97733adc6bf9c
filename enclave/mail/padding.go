package mail

import (
	"math/bits"
	"sync"
)

// Padding hides the exact size of letters (encrypted messages) from observers. Size receives the number of bytes that a letter
// needs, and returns the padded size. A result smaller than the argument means no padding. A Padding must be safe for
// concurrent use.
type Padding interface{ Size(needed int64) int64 }

// PowersOfTwo is the default padding. It rounds up to the next power of two, and to at least 1 KiB. Above 4 MiB it rounds up
// in steps of one eighth of the power of two below, so that large streams do not double in size.
type PowersOfTwo struct{}

// Size implements Padding.
func (PowersOfTwo) Size(n int64) int64 {
	if n <= minBucket {
		return minBucket
	}
	power := int64(1) << bits.Len64(uint64(n-1))
	if n <= maxBucket {
		return power
	}
	return roundUp(n, power/16) // an eighth of the power of two below
}

// Fixed pads to the next multiple of its value, in bytes. If the value exceeds your largest letter, all letters have the
// same size.
type Fixed int64

// Size implements Padding.
func (f Fixed) Size(n int64) int64 { return roundUp(n, int64(f)) }

func roundUp(n, step int64) int64 {
	if step <= 1 {
		return n
	}
	return (n + step - 1) / step * step
}

// MovingMaximum pads each letter to the size of the largest recent letter. Share one MovingMaximum among the letters whose
// sizes it should hide. The zero value remembers 100 letters.
//
// An observer learns the exact size of the largest recent letter, if it exceeds 1 KiB. When that letter is forgotten, the observer
// learns the size of the next largest. So letters that keep growing or shrinking are not hidden, and whoever can cause many small
// letters can expose the size of the next one. Use [Fixed] if letters must be indistinguishable.
type MovingMaximum struct {
	mu     sync.Mutex
	recent []int64 // a ring buffer of unpadded sizes
	next   int     // index of the next entry to overwrite
}

// defaultRecentLetters is the number of letters that a zero MovingMaximum remembers.
const defaultRecentLetters = 100

// NewMovingMaximum returns a padding that remembers the given number of letters, and at least one. It pads to at least 1 KiB.
func NewMovingMaximum(letters int) *MovingMaximum {
	return &MovingMaximum{recent: make([]int64, max(1, letters))}
}

// Size implements Padding.
func (m *MovingMaximum) Size(n int64) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.recent == nil {
		m.recent = make([]int64, defaultRecentLetters)
	}
	m.recent[m.next] = n
	m.next = (m.next + 1) % len(m.recent)
	largest := int64(minBucket)
	for _, size := range m.recent {
		largest = max(largest, size)
	}
	return largest
}
