package space

import (
	"encoding/binary"
	"errors"
	"maps"
	"math/bits"
	"slices"
)

const (
	// ChunkSize is the size in bytes of one chunk of the base bitmap, which has one bit for each page.
	ChunkSize  = 1024
	chunkPages = ChunkSize * 8
	chunkWords = ChunkSize / 8

	// maxChunkLoads bounds how many chunks one search for free pages loads. If the search finds none, the file grows.
	maxChunkLoads = 64
	// hintCount is the length of Space.firstWithRoom. It is one more than the number of pages in the largest usual run.
	hintCount = 258
	// MaxPages bounds a file: 1 TiB in pages of 4 KiB.
	MaxPages = 1 << 28
)

// Run is a range of consecutive pages, of which At is the first.
type Run struct{ At, Pages uint64 }

// Load returns one chunk of the base bitmap. It returns nil for a chunk that was never stored, in which all pages are free.
type Load func(chunk uint64) ([]byte, error)

// Space allocates the pages of one file. It records which pages are in use as a stored bitmap, called the base, and the
// changes since that bitmap was stored. It is not safe for concurrent use.
type Space struct {
	load    Load
	end     uint64            // size of the file in pages
	chunks  map[uint64]*chunk // the chunks that have been loaded
	changed map[uint64][]Run  // for the chunks that have not been loaded: the runs whose bits differ from the base
	held    []Held            // oldest first

	// firstWithRoom speeds up searches: no chunk before firstWithRoom[n] has n consecutive free pages.
	firstWithRoom [hintCount]uint64
}

// Held is a run that was freed, but is held back from reuse until Release. Version is the version that freed it.
type Held struct {
	Version uint64
	Run
}

type bitmap [chunkWords]uint64

// chunk records the use of chunkPages consecutive pages.
type chunk struct {
	base     bitmap // as stored
	used     bitmap // pages that the newest version uses
	reserved bitmap // pages that cannot be allocated: those in used, and those held for earlier versions
}

// ErrState means that the stored state of a Space is malformed.
var ErrState = errors.New("space: malformed state")

// New returns the Space of a file. end is the size of the file in pages, and changes is the result of [Space.State] for the
// same version.
func New(load Load, end uint64, changes []byte) (*Space, error) {
	s := &Space{load: load, end: end, chunks: map[uint64]*chunk{}, changed: map[uint64][]Run{}}
	if end > MaxPages {
		return nil, ErrState
	}
	// Decode the runs that runWriter has encoded. at is the end of the previous run.
	for at := uint64(0); len(changes) > 0; {
		gap, gapBytes := binary.Uvarint(changes)
		// The limit is MaxPages and not end, because the base can cover pages beyond the end of a file that has shrunk.
		if gapBytes <= 0 || gap >= MaxPages-at {
			return nil, ErrState
		}
		pages, pagesBytes := binary.Uvarint(changes[gapBytes:])
		if pagesBytes <= 0 || pages == 0 || pages > MaxPages-at-gap {
			return nil, ErrState
		}
		forEachChunk(Run{at + gap, pages}, func(index uint64, part Run) {
			s.changed[index] = append(s.changed[index], part)
		})
		at += gap + pages
		changes = changes[gapBytes+pagesBytes:]
	}
	return s, nil
}

// forEachChunk splits r at the chunk boundaries, and calls f with each chunk's index and its part of r. The position of
// the part is relative to the start of its chunk.
func forEachChunk(r Run, f func(index uint64, part Run)) {
	for r.Pages > 0 {
		index := r.At / chunkPages
		offset := r.At % chunkPages
		n := min(r.Pages, chunkPages-offset)
		f(index, Run{offset, n})
		r = Run{r.At + n, r.Pages - n}
	}
}

func (b *bitmap) setRun(r Run, occupied bool) {
	for i := r.At; i < r.At+r.Pages; i++ {
		if occupied {
			b[i/64] |= 1 << (i % 64)
		} else {
			b[i/64] &^= 1 << (i % 64)
		}
	}
}

func (b *bitmap) toggleRun(r Run) {
	for i := r.At; i < r.At+r.Pages; i++ {
		b[i/64] ^= 1 << (i % 64)
	}
}

// loadChunk returns the chunk with the given index. On first use, it loads the base and applies the changes and the held
// runs to it.
func (s *Space) loadChunk(index uint64) (*chunk, error) {
	if c := s.chunks[index]; c != nil {
		return c, nil
	}
	raw, err := s.load(index)
	if err != nil {
		return nil, err
	}
	if raw != nil && len(raw) != ChunkSize {
		return nil, ErrState
	}
	c := new(chunk)
	for i := range len(raw) / 8 {
		c.base[i] = binary.LittleEndian.Uint64(raw[8*i:])
	}

	c.used = c.base
	for _, r := range s.changed[index] {
		c.used.toggleRun(r)
	}
	delete(s.changed, index)

	c.reserved = c.used
	for _, h := range s.held {
		forEachChunk(h.Run, func(heldIndex uint64, part Run) {
			if heldIndex == index {
				c.reserved.setRun(part, true)
			}
		})
	}
	s.chunks[index] = c
	return c, nil
}

// Take allocates a run with the given number of pages, and returns its first page. It uses the first free run that it
// finds. If it finds none, it extends the file.
func (s *Space) Take(pages uint64) (at uint64, err error) {
	var index uint64
	if pages < hintCount {
		index = s.firstWithRoom[pages]
		defer func() { s.firstWithRoom[pages] = index }() // the next search for this size starts where this one ends
	}

	loads := 0
	for ; index*chunkPages < s.end && pages <= chunkPages; index++ { // a free run is never sought across chunks
		if s.chunks[index] == nil {
			loads++
			if loads > maxChunkLoads {
				break
			}
		}
		c, err := s.loadChunk(index)
		if err != nil {
			return 0, err
		}
		start := index * chunkPages
		if offset, ok := c.reserved.findFreeRun(pages, min(chunkPages, s.end-start)); ok {
			return start + offset, s.markUsed(Run{start + offset, pages})
		}
	}

	at = s.end
	if pages > MaxPages-at {
		return 0, errors.New("space: the file has reached its maximum number of pages")
	}
	s.end += pages
	return at, s.markUsed(Run{at, pages})
}

func (s *Space) markUsed(r Run) (err error) {
	forEachChunk(r, func(index uint64, part Run) {
		c, loadErr := s.loadChunk(index)
		if loadErr != nil {
			err = loadErr
			return
		}
		c.used.setRun(part, true)
		c.reserved.setRun(part, true)
	})
	return err
}

// findFreeRun returns the start of the first free run that has the given number of pages and ends at or before limit.
func (b *bitmap) findFreeRun(pages, limit uint64) (at uint64, ok bool) {
	for i := uint64(0); i+pages <= limit; {
		// Skip a word in which all pages are occupied.
		if i%64 == 0 && b[i/64] == ^uint64(0) {
			i += 64
			continue
		}
		// Skip the occupied pages that begin at i.
		restOfWord := b[i/64] >> (i % 64)
		if occupied := uint64(bits.TrailingZeros64(^restOfWord)); occupied > 0 {
			i += min(occupied, 64-i%64) // at most to the end of the word
			continue
		}
		n := b.countFree(i, min(pages, limit-i))
		if n >= pages {
			return i, true
		}
		i += n
	}
	return 0, false
}

// countFree returns the number of consecutive free pages that begin at start, but at most limit.
func (b *bitmap) countFree(start, limit uint64) (n uint64) {
	for n < limit {
		page := start + n
		restOfWord := b[page/64] >> (page % 64)
		bitsLeft := 64 - page%64
		zeros := min(uint64(bits.TrailingZeros64(restOfWord)), bitsLeft)
		n += zeros
		if zeros < bitsLeft {
			break
		}
	}
	return min(n, limit)
}

// Free records that r is unused from the given version on. The pages are not allocated again until Release is called with
// this version or a later one.
func (s *Space) Free(version uint64, r Run) (err error) {
	forEachChunk(r, func(index uint64, part Run) {
		c, loadErr := s.loadChunk(index)
		if loadErr != nil {
			err = loadErr
			return
		}
		c.used.setRun(part, false)
	})
	s.held = append(s.held, Held{version, r})
	return err
}

// GiveBack returns pages that Take allocated and that the caller has not used. They can be allocated again immediately.
func (s *Space) GiveBack(r Run) {
	forEachChunk(r, func(index uint64, part Run) {
		c := s.chunks[index] // Take has loaded the chunk
		c.used.setRun(part, false)
		c.reserved.setRun(part, false)
		s.resetHints(index)
	})
	if r.At+r.Pages == s.end {
		s.end = r.At
	}
}

// resetHints makes later searches start at or before the given chunk, which has free pages again.
func (s *Space) resetHints(index uint64) {
	for i := range s.firstWithRoom {
		s.firstWithRoom[i] = min(s.firstWithRoom[i], index)
	}
}

// Release allows the reuse of the pages that the given version or an earlier one has freed. The caller guarantees that all
// older versions are no longer needed.
func (s *Space) Release(version uint64) {
	released := 0
	for ; released < len(s.held) && s.held[released].Version <= version; released++ {
		forEachChunk(s.held[released].Run, func(index uint64, part Run) {
			if c := s.chunks[index]; c != nil {
				c.reserved.setRun(part, false)
			}
			s.resetHints(index)
		})
	}
	s.held = slices.Delete(s.held, 0, released)
}

// Held returns the runs that have been freed but not released, oldest first. The result can be passed to Hold.
func (s *Space) Held() []Held { return s.held }

// Hold takes over the held runs of an earlier Space of the same file. It must be called before any other method.
func (s *Space) Hold(list []Held) { s.held = list }

// End returns how many pages the file has.
func (s *Space) End() uint64 { return s.end }

// Trim removes the free pages at the end of the file from the Space, and returns the file's new size in pages.
func (s *Space) Trim() uint64 {
	for s.end > 0 {
		last := s.end - 1
		c, err := s.loadChunk(last / chunkPages)
		if err != nil {
			break
		}
		word := c.reserved[(last%chunkPages)/64]
		if word&(1<<(last%64)) != 0 {
			break
		}
		s.end--
	}
	return s.end
}

// State encodes the pages whose use differs from the base. The result can be passed to New.
func (s *Space) State() []byte {
	// No chunk is in both maps.
	indexes := slices.Collect(maps.Keys(s.changed))
	indexes = slices.AppendSeq(indexes, maps.Keys(s.chunks))
	slices.Sort(indexes)

	var w runWriter
	for _, index := range indexes {
		for _, r := range s.changed[index] {
			w.add(Run{index*chunkPages + r.At, r.Pages})
		}
		if c := s.chunks[index]; c != nil && c.used != c.base {
			c.writeChanges(index*chunkPages, &w)
		}
	}
	return w.flush()
}

// runWriter encodes runs, which must be added in ascending order. Each run becomes two varints: the gap since the previous
// run, and the number of pages. Adjacent runs are merged.
type runWriter struct {
	out     []byte
	lastEnd uint64 // end of the last run that was encoded
	pending Run    // not encoded yet, because the next run may extend it
}

func (w *runWriter) add(r Run) {
	if r.At == w.pending.At+w.pending.Pages && w.pending.Pages > 0 {
		w.pending.Pages += r.Pages
		return
	}
	w.out = w.flush()
	w.pending = r
}

// flush encodes the pending run, and returns the output so far.
func (w *runWriter) flush() []byte {
	if w.pending.Pages > 0 {
		w.out = binary.AppendUvarint(w.out, w.pending.At-w.lastEnd)
		w.out = binary.AppendUvarint(w.out, w.pending.Pages)
		w.lastEnd = w.pending.At + w.pending.Pages
	}
	return w.out
}

// writeChanges adds to w the runs in which the chunk differs from its base. firstPage is the chunk's position in the file.
func (c *chunk) writeChanges(firstPage uint64, w *runWriter) {
	for word := range c.used {
		// Each set bit of diff is a changed page. The loop consumes diff from its low end; bit counts the consumed bits.
		diff := c.used[word] ^ c.base[word]
		for bit := 0; diff != 0; {
			unchanged := bits.TrailingZeros64(diff)
			diff >>= unchanged
			changed := bits.TrailingZeros64(^diff)
			w.add(Run{firstPage + uint64(64*word+bit+unchanged), uint64(changed)})
			diff >>= changed // a shift by 64 yields zero
			bit += unchanged + changed
		}
	}
}

// Rebase makes the current state the new base. It calls save for every chunk that differs from the old base. After an
// error, the Space must not be used again.
func (s *Space) Rebase(save func(chunk uint64, raw []byte) error) error {
	for index := range s.changed {
		if _, err := s.loadChunk(index); err != nil {
			return err
		}
	}
	for index, c := range s.chunks {
		if c.used == c.base {
			continue
		}
		c.base = c.used
		raw := make([]byte, 0, ChunkSize)
		for _, w := range c.base {
			raw = binary.LittleEndian.AppendUint64(raw, w)
		}
		if err := save(index, raw); err != nil {
			return err
		}
	}
	return nil
}

// Runs decodes a list of runs. Each run consists of two varints: its first page, and its number of pages.
func Runs(raw []byte) (list []Run, err error) {
	for len(raw) > 0 {
		at, atBytes := binary.Uvarint(raw)
		if atBytes <= 0 {
			return nil, ErrState
		}
		pages, pagesBytes := binary.Uvarint(raw[atBytes:])
		if pagesBytes <= 0 || at >= MaxPages || pages > MaxPages {
			return nil, ErrState
		}
		list = append(list, Run{at, pages})
		raw = raw[atBytes+pagesBytes:]
	}
	return list, nil
}
