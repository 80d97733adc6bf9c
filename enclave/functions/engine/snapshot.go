package engine

import (
	"bytes"
	"encoding/binary"
	"iter"
	"sort"

	"github.com/claviger/claviger/enclave/functions/engine/internal/aot"
)

// snapshot is the complete state of an idle instance: its memory and its mutable globals. Package meter ensures that
// there is no other state. A snapshot also records the JavaScript values through which Go calls the prelude, which is the
// engine's own JavaScript code.
type snapshot struct {
	runs     []memoryRun // the non-zero parts of memory, in ascending order
	pages    uint32
	maxPages uint32
	sp       uint32
	stackLow uint32
	env      environment
}

// memoryRun is a contiguous piece of memory that is not all zero.
type memoryRun struct {
	at   uint32
	data []byte
}

// runSize is the granularity of a snapshot, in bytes. Snapshots omit zeros, because much of the memory is unused stack.
const runSize = 4 << 10

// environment holds the addresses of the QuickJS runtime and context, and the entry points that prelude/entry.js
// returns. All of them point into the snapshot's memory.
type environment struct {
	runtime, context uint32
	dispatch         value // (name, arguments JSON) → the result, a promise of it, or a symbol that means "call env.later"
	later            value // () → promise of the JSON of the last dispatch's result
	result           value // (result) → result JSON, or a promise of it
	hold             value // (result JSON or a promise of it) → promise of result JSON
	describe         value // (thrown value) → JSON of name, message, stack
	timers           value // () → whether a timer fired or a network result was delivered
	collect          value // (exports) → JSON of names
}

// takeSnapshot copies the non-zero memory of the instance. If that exceeds limit bytes, it returns ErrSnapshot before
// it copies anything. It first zeroes the unused part of the stack and the free heap blocks, whose contents no longer
// matter.
func (in *instance) takeSnapshot(env environment, maxPages uint32, limit int) (*snapshot, error) {
	pages := uint32(in.pages.Get())
	view, ok := in.mem.Read(0, pages*pageSize)
	if !ok {
		return nil, ErrTrap
	}
	s := &snapshot{
		pages:    pages,
		maxPages: maxPages,
		sp:       uint32(in.sp.Get()),
		stackLow: in.lowestStackAddress(),
		env:      env,
	}
	clear(view[s.stackLow-redZone : s.sp-redZone])   // the unused part of the stack, which grows downwards
	wipeFree(view, s.stackLow-redZone-blockOverhead) // start at the header of the heap block that holds the stack
	runs, err := copyNonZero(view, limit)
	if err != nil {
		return nil, err
	}
	s.runs = runs
	return s, nil
}

// copyNonZero copies the non-zero runs of view. It returns ErrSnapshot if they exceed limit bytes.
func copyNonZero(view []byte, limit int) (runs []memoryRun, err error) {
	total := 0
	for at, end := range nonZero(view) {
		total += end - at
	}
	if total > limit {
		return nil, overLimit(ErrSnapshot, ": it has %d bytes, and the limit is %s", total, formatBytes(limit))
	}
	for at, end := range nonZero(view) {
		runs = append(runs, memoryRun{at: uint32(at), data: bytes.Clone(view[at:end])})
	}
	return runs, nil
}

// wipeFree zeroes the free blocks of the module's allocator, dlmalloc. It walks the heap from the given address, which must
// be that of a block's header. Free blocks keep their old contents, such as the bundle's source text, which every call would
// otherwise have to copy.
func wipeFree(view []byte, header uint32) {
	const (
		inUse = 2  // flag in the size field of the header
		flags = 7  // mask of all flags in that field
		links = 32 // bytes at the start of a free block that the allocator still uses
	)
	for int(header)+blockOverhead <= len(view) {
		head := binary.LittleEndian.Uint32(view[header+4:]) // the size field is the second word of the header
		size := head &^ flags
		if size < blockOverhead || int(size) > len(view)-int(header) {
			return // this is the end of the heap, or the bundle has corrupted its own heap
		}
		if head&inUse == 0 && size > links {
			clear(view[header+links : header+size])
		}
		header += size
	}
}

// nonZero yields the start and the end of each non-zero run of memory. Both are multiples of runSize.
func nonZero(view []byte) iter.Seq2[int, int] {
	return func(yield func(at, end int) bool) {
		for at := 0; at < len(view); {
			end := at
			for end < len(view) && !allZero(view[end:end+runSize]) {
				end += runSize
			}
			if end > at && !yield(at, end) {
				return
			}
			at = end + runSize // skip the unit at end, which is all zero
		}
	}
}

// size returns the number of bytes that the snapshot holds.
func (s *snapshot) size() (n int) {
	for _, r := range s.runs {
		n += len(r.data)
	}
	return n
}

// CopyTo implements aot.Snapshot. It fills part with the snapshot's memory from the address at.
func (s *snapshot) CopyTo(part []byte, at uint32) {
	// Skip the runs that end at or before the start of part.
	first := sort.Search(len(s.runs), func(i int) bool { return s.runs[i].at+uint32(len(s.runs[i].data)) > at })
	done := 0 // length of the prefix of part that has been written
	for _, r := range s.runs[first:] {
		start := int(r.at) - int(at) // relative to part; negative if the run begins before it
		if start >= len(part) {
			break
		}
		to := max(0, start)
		from := max(0, -start)
		clear(part[done:to])
		done = to + copy(part[to:], r.data[from:])
	}
	clear(part[done:])
}

// restore resets the instance to the snapshot, whatever its previous state. It sets every mutable global. An instance that
// runs as Go code (package aot) tracks which memory was written, and restores only that. In other instances, restore
// overwrites all memory except the part of the stack that the last call did not reach. That part should still be zero.
// Nothing relies on that, because growStack wipes it before any call uses it.
func (in *instance) restore(s *snapshot) error {
	if realPages := in.mem.Size() / pageSize; realPages < s.pages {
		if _, ok := in.mem.Grow(s.pages - realPages); !ok {
			return ErrMemory
		}
	}
	initialLow := max(s.stackLow, s.sp-initialStackBytes) // the lower limit of the stack with which a call starts
	if tracked, ok := in.mem.(*aot.Memory); ok {
		tracked.Reset(s)
	} else {
		view, ok := in.mem.Read(0, in.mem.Size())
		if !ok {
			return ErrTrap
		}
		var unreached memoryGap
		// The stack grows downwards, so the unreached part lies between its bottom and the limit of the last call.
		if reached := uint32(in.stackLow.Get()); reached > s.stackLow {
			unreached = memoryGap{start: s.stackLow - redZone, end: min(initialLow, reached) - redZone}
		}
		writeRuns(view, s.runs, unreached)
	}
	in.sp.Set(uint64(s.sp))
	in.setStack(s.stackLow, initialLow)
	in.resetMeter(s)
	return nil
}

// writeRuns copies the runs into view, and zeroes all other memory except the gap.
func writeRuns(view []byte, runs []memoryRun, gap memoryGap) {
	at := uint32(0)
	for _, r := range runs {
		gap.clearAround(view, at, r.at)
		at = r.at + uint32(copy(view[r.at:], r.data))
	}
	gap.clearAround(view, at, uint32(len(view)))
}

// resetMeter sets the globals of package meter for a new call, which starts as a small and shallow one.
func (in *instance) resetMeter(s *snapshot) {
	in.pages.Set(uint64(s.pages))
	in.maxPages.Set(uint64(min(s.maxPages, s.pages+smallCallBytes/pageSize)))
	in.depth.Set(0)
	in.maxDepth.Set(shallowDepth)
	in.denied.Set(0)
	in.fuel.Set(0)
}

// memoryGap is a range of memory that a reset does not clear. It is empty unless start < end.
type memoryGap struct{ start, end uint32 }

// clearAround zeroes view[at:end], except for the part that lies in the gap.
func (g memoryGap) clearAround(view []byte, at, end uint32) {
	if g.start < g.end && at < g.end && g.start < end {
		clear(view[at:max(at, g.start)])
		at = min(g.end, end)
	}
	clear(view[at:end])
}
