package engine

import (
	"bytes"
	"strings"
	"testing"
)

// A snapshot omits freed memory. The bundle's source text is freed after loading, so its comments must be gone.
func TestSnapshotLeavesOutWhatIsFree(t *testing.T) {
	t.Parallel()
	const mark = "only-a-comment"
	p := loadProgram(t, "/* "+strings.Repeat(mark+" ", 2000)+"*/ globalThis.cclexports = { f: () => 'a text that stays' }")
	var memory []byte
	for _, r := range p.snap.runs {
		memory = append(memory, r.data...)
	}
	if !bytes.Contains(memory, []byte("a text that stays")) {
		t.Error("control: the snapshot lacks the bundle's string literal")
	}
	if n := bytes.Count(memory, []byte(mark)); n > 10 {
		t.Errorf("the snapshot has %d of the 2000 words of a freed comment, want at most 10", n)
	}
	if got := mustCall(t, p, "f", "[]", newHost()); got != `"a text that stays"` {
		t.Errorf("f() = %s, want the bundle's string literal", got)
	}
}

// wipeFree stays within bounds on a heap that a bundle has corrupted.
func TestWipeFreeKeepsToItsMemory(t *testing.T) {
	t.Parallel()
	const free, used = 1, 3              // flags of a block whose neighbour is in use
	heap := func(heads ...byte) []byte { // blocks of 64 bytes
		b := bytes.Repeat([]byte{0xff}, 64*len(heads))
		for i, h := range heads {
			copy(b[64*i+4:], []byte{h, 0, 0, 0})
		}
		return b
	}
	for name, c := range map[string]struct {
		heap  []byte
		wiped int
	}{
		"a free block":                {heap(64|used, 64|free, 64|used), 32}, // the allocator still uses the first 32 bytes
		"a block of no size":          {heap(64|used, 0, 64|free), 0},
		"a block that is too large":   {heap(64|used, 64|used, 128|free), 0},
		"a block that is only a head": {heap(64|used, 64|free)[:68], 0},
		"nothing":                     {nil, 0},
	} {
		wipeFree(c.heap, 0)
		if n := bytes.Count(c.heap, []byte{0}) - bytes.Count(heapHeads(c.heap), []byte{0}); n != c.wiped {
			t.Errorf("%s: %d bytes were wiped, want %d", name, n, c.wiped)
		}
	}
}

// heapHeads returns the sizes of the blocks.
func heapHeads(heap []byte) (heads []byte) {
	for i := 4; i+4 <= len(heap); i += 64 {
		heads = append(heads, heap[i:i+4]...)
	}
	return heads
}
