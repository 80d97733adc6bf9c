package space

import (
	"encoding/binary"
	"errors"
	"maps"
	"math/bits"
	"slices"
)

// ChunkSize is the size of a chunk of the base in bytes, with one bit for each page.
const (
	ChunkSize  = 1024
	chunkPages = ChunkSize * 8
	words      = ChunkSize / 8

	// maxLoads bounds how many chunks one search for room reads. Where it finds none the file grows.
	maxLoads = 64
	// hints is one more than the pages of a usual run.
	hints = 258
	// MaxPages bounds a file: 1 TiB in pages of 4 KiB.
	MaxPages = 1 << 28
)

// Run is some pages that follow each other.
type Run struct{ At, Pages uint64 }

// Load returns a chunk of the base, nil for one that has nothing.
type Load func(chunk uint64) ([]byte, error)

// Space is the use of one file. One goroutine uses it at a time.
type Space struct {
	load    Load
	end     uint64            // pages of the file
	chunks  map[uint64]*chunk // those that were needed
	changed map[uint64][]Run  // in chunks that were not, since the base
	held    []Held
	low     [hints]uint64 // by pages: no chunk before this one has room for them
}

// Held is a run that is free since a version and not released yet.
type Held struct {
	Version uint64
	Run
}

type bitmap [words]uint64

// chunk is the use of chunkPages pages.
type chunk struct {
	base  bitmap // as stored
	now   bitmap // in use by the newest state
	taken bitmap // or by an earlier one
}

// ErrState says that what was stored of a space is none.
var ErrState = errors.New("space: malformed state")

// New returns the space of a file with end pages. changes is what State returned with them.
func New(load Load, end uint64, changes []byte) (*Space, error) {
	s := &Space{load: load, end: end, chunks: map[uint64]*chunk{}, changed: map[uint64][]Run{}}
	if end > MaxPages {
		return nil, ErrState
	}
	for at := uint64(0); len(changes) > 0; {
		gap, n := binary.Uvarint(changes)
		if n <= 0 || gap >= MaxPages-at { // the base may know pages behind an end that has come nearer
			return nil, ErrState
		}
		pages, k := binary.Uvarint(changes[n:])
		if k <= 0 || pages == 0 || pages > MaxPages-at-gap {
			return nil, ErrState
		}
		each(Run{at + gap, pages}, func(c uint64, r Run) { s.changed[c] = append(s.changed[c], r) })
		at, changes = at+gap+pages, changes[n+k:]
	}
	return s, nil
}

// each calls f with the parts of a run in each chunk, from the beginning of the chunk.
func each(r Run, f func(c uint64, part Run)) {
	for r.Pages > 0 {
		c, at := r.At/chunkPages, r.At%chunkPages
		n := min(r.Pages, chunkPages-at)
		f(c, Run{at, n})
		r = Run{r.At + n, r.Pages - n}
	}
}

func (b *bitmap) set(r Run, to bool) {
	for i := r.At; i < r.At+r.Pages; i++ {
		if to {
			b[i/64] |= 1 << (i % 64)
		} else {
			b[i/64] &^= 1 << (i % 64)
		}
	}
}

func (b *bitmap) toggle(r Run) {
	for i := r.At; i < r.At+r.Pages; i++ {
		b[i/64] ^= 1 << (i % 64)
	}
}

func (s *Space) chunk(at uint64) (*chunk, error) {
	if c := s.chunks[at]; c != nil {
		return c, nil
	}
	raw, err := s.load(at)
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
	c.now = c.base
	for _, r := range s.changed[at] {
		c.now.toggle(r)
	}
	delete(s.changed, at)
	c.taken = c.now
	for _, h := range s.held {
		each(h.Run, func(in uint64, r Run) {
			if in == at {
				c.taken.set(r, true)
			}
		})
	}
	s.chunks[at] = c
	return c, nil
}

// Take returns where so many pages that follow each other are free, and takes them. It takes the first that it finds.
func (s *Space) Take(pages uint64) (at uint64, err error) {
	c, loads := uint64(0), 0
	if pages < hints {
		c = s.low[pages]
		defer func() { s.low[pages] = c }()
	}
	for ; c*chunkPages < s.end && pages <= chunkPages; c++ {
		if s.chunks[c] == nil {
			if loads++; loads > maxLoads {
				break
			}
		}
		chunk, err := s.chunk(c)
		if err != nil {
			return 0, err
		}
		if at, ok := chunk.taken.find(pages, min(chunkPages, s.end-c*chunkPages)); ok {
			return c*chunkPages + at, s.mark(Run{c*chunkPages + at, pages})
		}
	}
	at = s.end
	if pages > MaxPages-at {
		return 0, errors.New("space: the file has reached its maximum number of pages")
	}
	s.end += pages
	return at, s.mark(Run{at, pages})
}

func (s *Space) mark(r Run) (err error) {
	each(r, func(at uint64, part Run) {
		c, cerr := s.chunk(at)
		if cerr != nil {
			err = cerr
			return
		}
		c.now.set(part, true)
		c.taken.set(part, true)
	})
	return err
}

// find returns the first free run of so many pages before limit.
func (b *bitmap) find(pages, limit uint64) (at uint64, ok bool) {
	for i := uint64(0); i+pages <= limit; {
		if i%64 == 0 && b[i/64] == ^uint64(0) {
			i += 64
			continue
		}
		if skip := uint64(bits.TrailingZeros64(^(b[i/64] >> (i % 64)))); skip > 0 { // taken ones
			i += min(skip, 64-i%64)
			continue
		}
		n := b.free(i, min(pages, limit-i))
		if n >= pages {
			return i, true
		}
		i += n
	}
	return 0, false
}

// free returns how many pages from i on are free, up to most.
func (b *bitmap) free(i, most uint64) (n uint64) {
	for n < most {
		w := b[(i+n)/64] >> ((i + n) % 64)
		left := 64 - (i+n)%64
		zeros := min(uint64(bits.TrailingZeros64(w)), left)
		n += zeros
		if zeros < left {
			break
		}
	}
	return min(n, most)
}

// Free says that the state of version and those after it do not use a run. Nobody takes it before Release.
func (s *Space) Free(version uint64, r Run) (err error) {
	each(r, func(at uint64, part Run) {
		c, cerr := s.chunk(at)
		if cerr != nil {
			err = cerr
			return
		}
		c.now.set(part, false)
	})
	s.held = append(s.held, Held{version, r})
	return err
}

// GiveBack undoes a part of a Take whose pages nobody has used.
func (s *Space) GiveBack(r Run) {
	each(r, func(at uint64, part Run) {
		c := s.chunks[at] // Take has it
		c.now.set(part, false)
		c.taken.set(part, false)
		s.lower(at)
	})
	if r.At+r.Pages == s.end {
		s.end = r.At
	}
}

// lower says that a chunk has room again.
func (s *Space) lower(at uint64) {
	for i := range s.low {
		s.low[i] = min(s.low[i], at)
	}
}

// Release gives away what states from version on do not use: nobody needs an earlier one.
func (s *Space) Release(version uint64) {
	n := 0
	for ; n < len(s.held) && s.held[n].Version <= version; n++ {
		each(s.held[n].Run, func(at uint64, part Run) {
			if c := s.chunks[at]; c != nil {
				c.taken.set(part, false)
			}
			s.lower(at)
		})
	}
	s.held = slices.Delete(s.held, 0, n)
}

// Held returns the runs that are free and not released, the oldest first, for Hold.
func (s *Space) Held() []Held { return s.held }

// Hold takes over from a space of the same file, before any other call.
func (s *Space) Hold(list []Held) { s.held = list }

// End returns how many pages the file has.
func (s *Space) End() uint64 { return s.end }

// Trim gives back free pages at the end of the file, and returns how many the file then has.
func (s *Space) Trim() uint64 {
	for s.end > 0 {
		last := s.end - 1
		c, err := s.chunk(last / chunkPages)
		if err != nil || c.taken[last%chunkPages/64]&(1<<(last%64)) != 0 {
			break
		}
		s.end--
	}
	return s.end
}

// State returns the pages whose use has changed since the base, for New.
func (s *Space) State() []byte {
	at := slices.AppendSeq(slices.Collect(maps.Keys(s.changed)), maps.Keys(s.chunks)) // a chunk is in one of the two
	slices.Sort(at)
	var w runWriter
	for _, at := range at {
		for _, r := range s.changed[at] {
			w.add(Run{at*chunkPages + r.At, r.Pages})
		}
		if c := s.chunks[at]; c != nil && c.now != c.base {
			c.changes(at*chunkPages, &w)
		}
	}
	return w.end()
}

// runWriter encodes runs in their order, as the gap before each and its pages. What touches is one run.
type runWriter struct {
	out  []byte
	last uint64 // end of the run before
	run  Run    // that may go on
}

func (w *runWriter) add(r Run) {
	if r.At == w.run.At+w.run.Pages && w.run.Pages > 0 {
		w.run.Pages += r.Pages
		return
	}
	w.out = w.end()
	w.run = r
}

func (w *runWriter) end() []byte {
	if w.run.Pages > 0 {
		w.out = binary.AppendUvarint(binary.AppendUvarint(w.out, w.run.At-w.last), w.run.Pages)
		w.last = w.run.At + w.run.Pages
	}
	return w.out
}

func (c *chunk) changes(first uint64, to *runWriter) {
	for w := range c.now {
		x := c.now[w] ^ c.base[w]
		for at := 0; x != 0; {
			skip := bits.TrailingZeros64(x)
			x >>= skip
			n := bits.TrailingZeros64(^x)
			to.add(Run{first + uint64(64*w+at+skip), uint64(n)})
			x >>= n // 64 shifts all out
			at += skip + n
		}
	}
}

// Rebase calls store with every chunk that differs from the base, which then is the base. Where it fails the space is of no
// more use.
func (s *Space) Rebase(store func(chunk uint64, raw []byte) error) error {
	for at := range s.changed {
		if _, err := s.chunk(at); err != nil {
			return err
		}
	}
	for at, c := range s.chunks {
		if c.now == c.base {
			continue
		}
		c.base = c.now
		raw := make([]byte, 0, ChunkSize)
		for _, w := range c.base {
			raw = binary.LittleEndian.AppendUint64(raw, w)
		}
		if err := store(at, raw); err != nil {
			return err
		}
	}
	return nil
}

// Runs reads a list of runs that was written as pairs of numbers: where each begins, and its pages.
func Runs(raw []byte) (list []Run, err error) {
	for len(raw) > 0 {
		at, n := binary.Uvarint(raw)
		if n <= 0 {
			return nil, ErrState
		}
		pages, k := binary.Uvarint(raw[n:])
		if k <= 0 || at >= MaxPages || pages > MaxPages {
			return nil, ErrState
		}
		list, raw = append(list, Run{at, pages}), raw[n+k:]
	}
	return list, nil
}
