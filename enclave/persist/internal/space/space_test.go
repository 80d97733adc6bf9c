package space

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// TestModel checks that Take never returns a page that is in use, or freed but not yet released, and that the stored bitmap
// matches the pages in use.
func TestModel(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		base := map[uint64][]byte{}
		load := func(c uint64) ([]byte, error) { return base[c], nil }
		s, err := New(load, 3, nil)
		if err != nil {
			rt.Fatal(err)
		}
		used, frozen, version := map[uint64]bool{}, map[uint64]uint64{}, uint64(1)
		var runs []Run
		rt.Repeat(map[string]func(*rapid.T){
			"take": func(rt *rapid.T) {
				n := rapid.SampledFrom([]uint64{1, 1, 2, 63, 64, 65, 257, 258, chunkPages}).Draw(rt, "pages")
				more := uint64(rapid.IntRange(0, 3).Draw(rt, "given back"))
				at, err := s.Take(n + more)
				if err != nil {
					rt.Fatal(err)
				}
				s.GiveBack(Run{at + n, more})
				for i := at; i < at+n; i++ {
					if used[i] || frozen[i] > 0 || i >= s.End() {
						rt.Fatalf("page %d is taken twice", i)
					}
					used[i] = true
				}
				runs = append(runs, Run{at, n})
			},
			"free": func(rt *rapid.T) {
				if len(runs) == 0 {
					return
				}
				i := rapid.IntRange(0, len(runs)-1).Draw(rt, "run")
				if err := s.Free(version, runs[i]); err != nil {
					rt.Fatal(err)
				}
				for p := runs[i].At; p < runs[i].At+runs[i].Pages; p++ {
					delete(used, p)
					frozen[p] = version
				}
				runs = slices.Delete(runs, i, i+1)
			},
			"commit": func(*rapid.T) { version++ },
			"release": func(rt *rapid.T) {
				v := version - uint64(rapid.IntRange(0, 1).Draw(rt, "before"))
				s.Release(v)
				for p, freed := range frozen {
					if freed <= v {
						delete(frozen, p)
					}
				}
			},
			"rebase": func(rt *rapid.T) {
				if err := s.Rebase(func(c uint64, raw []byte) error { base[c] = raw; return nil }); err != nil {
					rt.Fatal(err)
				}
				if state := s.State(); len(state) != 0 {
					rt.Fatalf("%x has changed since the base", state)
				}
			},
			"trim": func(*rapid.T) { s.Trim() },
			"reopen": func(rt *rapid.T) {
				next, err := New(load, s.End(), s.State())
				if err != nil {
					rt.Fatal(err)
				}
				next.Hold(s.Held())
				s = next
			},
		})
		for at := uint64(0); at < s.End(); at += chunkPages {
			c, err := s.loadChunk(at / chunkPages)
			if err != nil {
				rt.Fatal(err)
			}
			for i := range uint64(chunkPages) {
				if now := c.used[i/64]&(1<<(i%64)) != 0; now != used[at+i] {
					rt.Fatalf("page %d is in use: %v, want %v", at+i, now, used[at+i])
				}
			}
		}
	})
}

func TestSpaceIsUsedAgain(t *testing.T) {
	t.Parallel()
	s, err := New(func(uint64) ([]byte, error) { return nil, nil }, 0, nil)
	if err != nil {
		t.Fatal(err)
	}
	for v := range uint64(10000) {
		at, err := s.Take(3)
		if err != nil {
			t.Fatal(err)
		}
		s.Release(v)
		if err := s.Free(v+1, Run{at, 3}); err != nil {
			t.Fatal(err)
		}
	}
	if s.End() > 6 { // one run in use, one that the version before needs
		t.Errorf("the file has %d pages", s.End())
	}
	s.Release(10001)
	if s.Trim() != 0 {
		t.Errorf("%d pages are left of nothing", s.End())
	}
}

func TestMalformedStates(t *testing.T) {
	t.Parallel()
	for name, raw := range map[string][]byte{
		"half a run": {1}, "no pages": {1, 0}, "beyond all files": {0, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1},
		"a long number": {0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 1}, "the second beyond": {1, 2, 255, 255, 255, 255, 255, 63, 1},
	} {
		if _, err := New(nil, 10, raw); !errors.Is(err, ErrState) {
			t.Errorf("%s: New = %v, want ErrState", name, err)
		}
	}
	if _, err := New(nil, 10, []byte{1, 2, 6, 1}); err != nil {
		t.Error(err)
	}
	s, _ := New(func(uint64) ([]byte, error) { return make([]byte, 5), nil }, 10, nil)
	if _, err := s.Take(1); !errors.Is(err, ErrState) {
		t.Errorf("a short chunk: %v", err)
	}
}

// Trim drops free pages at the end of a reopened file, even if their bitmap chunks have not been loaded yet.
func TestTrimAfterReopening(t *testing.T) {
	t.Parallel()
	base := map[uint64][]byte{0: bytes.Repeat([]byte{255}, ChunkSize)}
	load := func(c uint64) ([]byte, error) { return base[c], nil }
	s, err := New(load, 5*chunkPages, nil)
	if err != nil {
		t.Fatal(err)
	}
	if end := s.Trim(); end != chunkPages {
		t.Errorf("%d pages are left of %d", end, chunkPages)
	}
	broken := errors.New("broken")
	s, _ = New(func(uint64) ([]byte, error) { return nil, broken }, 5*chunkPages, nil)
	if end := s.Trim(); end != 5*chunkPages {
		t.Errorf("%d pages of a file that cannot be read", end)
	}
}

// FuzzState checks that any allocation state in a head is parsed with bounded time and memory, and round-trips.
func FuzzState(f *testing.F) {
	f.Add(uint64(10), []byte{1, 2, 6, 1})
	f.Add(uint64(MaxPages), binary.AppendUvarint([]byte{0}, MaxPages))
	f.Add(uint64(1<<40), binary.AppendUvarint([]byte{0}, 1<<39))
	f.Fuzz(func(t *testing.T, end uint64, changes []byte) {
		s, err := New(func(uint64) ([]byte, error) { return nil, nil }, end, changes)
		if err != nil {
			return
		}
		again, err := New(s.load, end, s.State())
		if err != nil {
			t.Fatal(err)
		}
		if string(again.State()) != string(s.State()) {
			t.Fatalf("%x, then %x", s.State(), again.State())
		}
	})
}

func TestRuns(t *testing.T) {
	t.Parallel()
	got, err := Runs([]byte{4, 2, 9, 1})
	if err != nil || !slices.Equal(got, []Run{{4, 2}, {9, 1}}) {
		t.Errorf("Runs = %v, %v; want [{4 2} {9 1}]", got, err)
	}
	far := binary.AppendUvarint(nil, MaxPages)
	for name, raw := range map[string][]byte{
		"half a number": {0x80}, "half a run": {4}, "half its pages": {4, 0x80}, "beyond all files": append(slices.Clone(far), 1),
		"too long": binary.AppendUvarint([]byte{4}, MaxPages+1),
	} {
		if got, err := Runs(raw); !errors.Is(err, ErrState) {
			t.Errorf("%s: Runs = %v, %v; want ErrState", name, got, err)
		}
	}
}

// A Census finds pages that are referenced but free, and leaked pages, in every chunk and beyond the end of the file.
func TestCensus(t *testing.T) {
	t.Parallel()
	// The bitmap has pages 10 to 14 in use. The census below misses 13 and 14, counts 12 twice, and adds three free pages.
	s, err := New(func(uint64) ([]byte, error) { return nil, nil }, 3*chunkPages, []byte{10, 5})
	if err != nil {
		t.Fatal(err)
	}
	var c Census
	c.Add(Run{10, 3})
	c.Add(Run{12, 1})
	c.Add(Run{chunkPages - 1, 2})
	c.Add(Run{4 * chunkPages, 1})
	free, idle, err := c.Compare(s)
	switch {
	case free != 3:
		t.Errorf("%d pages are referenced but free, want 3 (error: %v)", free, err)
	case idle != 2:
		t.Errorf("%d pages are leaked, want 2", idle)
	case c.Pages != 7 || c.Twice != 1:
		t.Errorf("counted %d pages, %d of them twice; want 7 and 1", c.Pages, c.Twice)
	case err != nil:
		t.Errorf("Compare: %v", err)
	}
}

// One search reads a bounded part of the bitmap, and the next continues from there. The first two searches give up and extend the file. The
// third reaches the only free pages, 56 to 63 of freeChunk.
func TestTakeLooksAtFewChunks(t *testing.T) {
	t.Parallel()
	const end, freeChunk = 400 * chunkPages, 150
	loads := 0
	s, err := New(func(c uint64) ([]byte, error) {
		loads++
		raw := bytes.Repeat([]byte{255}, ChunkSize)
		if c == freeChunk {
			raw[7] = 0
		}
		return raw, nil
	}, end, nil)
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []uint64{end, end + 8, freeChunk*chunkPages + 56} {
		loads = 0
		if at, err := s.Take(8); at != want || err != nil || loads > maxChunkLoads+1 {
			t.Errorf("search %d: page %d, want %d, after %d loads (%v)", i, at, want, loads, err)
		}
	}
}
