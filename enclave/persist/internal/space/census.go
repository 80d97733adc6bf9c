package space

import "math/bits"

// Census records the pages that a store references, so that they can be compared with the pages that a Space marks as used.
type Census struct {
	seen  map[uint64]*bitmap
	Pages uint64 // number of pages added, including repetitions
	Twice uint64 // number of times that a page was added again
}

// Add records the pages of r as referenced.
func (c *Census) Add(r Run) {
	if c.seen == nil {
		c.seen = map[uint64]*bitmap{}
	}
	c.Pages += r.Pages
	forEachChunk(r, func(index uint64, part Run) {
		b := c.seen[index]
		if b == nil {
			b = new(bitmap)
			c.seen[index] = b
		}
		for i := part.At; i < part.At+part.Pages; i++ {
			c.Twice += (b[i/64] >> (i % 64)) & 1
		}
		b.setRun(part, true)
	})
}

// Compare returns the number of referenced pages that s marks as free, and the number of unreferenced (idle) pages that s
// marks as used.
func (c *Census) Compare(s *Space) (free, idle uint64, err error) {
	compareChunk := func(index uint64) error {
		marked, err := s.loadChunk(index)
		if err != nil {
			return err
		}
		seen := c.seen[index]
		if seen == nil {
			seen = new(bitmap)
		}
		for i, referenced := range seen {
			free += uint64(bits.OnesCount64(referenced &^ marked.used[i]))
			idle += uint64(bits.OnesCount64(marked.used[i] &^ referenced))
		}
		return nil
	}

	for index := uint64(0); index*chunkPages < s.end; index++ {
		if err := compareChunk(index); err != nil {
			return 0, 0, err
		}
	}
	// References can also point beyond the end of the file.
	for index := range c.seen {
		if index*chunkPages >= s.end {
			if err := compareChunk(index); err != nil {
				return 0, 0, err
			}
		}
	}
	return free, idle, nil
}
