package persist

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/claviger/claviger/enclave/persist/internal/space"
	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/threads/threadstest"
)

// sparseFile is a huge file that stores only the pages that were written.
type sparseFile struct{ pages map[int64][]byte }

func (f *sparseFile) ReadAt(p []byte, at int64) (int, error) {
	for i := 0; i < len(p); i += pageSize {
		copy(p[i:], f.pages[at+int64(i)])
	}
	return len(p), nil
}

func (f *sparseFile) WriteAt(p []byte, at int64) (int, error) {
	for i := 0; i < len(p); i += pageSize {
		f.pages[at+int64(i)] = bytes.Clone(p[i:min(i+pageSize, len(p))])
	}
	return len(p), nil
}

func (f *sparseFile) Truncate(int64) error { return nil }
func (f *sparseFile) Sync() error          { return nil }
func (f *sparseFile) Size() (int64, error) { return 1 << 40, nil }
func (f *sparseFile) Close() error         { return nil }

// Commits can allocate pages for the bitmap itself in a 64 GiB file whose free space is badly fragmented.
func TestCommitsInAFragmentedFile(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	key, err := secret.New(bytes.Repeat([]byte{7}, 32))
	if err != nil {
		t.Fatal(err)
	}
	const chunks = 2048
	// Each chunk of the bitmap is full except for one byte, piece, whose zero bits are free pages.
	for name, piece := range map[string]byte{"single pages": 0x7f, "pairs": 0x3f, "no free pages": 0xff} {
		o := Options{Key: key, Name: "store", NoFreshnessUnsafe: true, Files: Dir(t.TempDir())}
		if err := o.checkAndSetDefaults(); err != nil {
			t.Fatal(err)
		}
		seal, err := freshSealer(key, 0, "store")
		if err != nil {
			t.Fatal(err)
		}
		p := newFileBackend(&o, &sparseFile{map[int64][]byte{}}, seal)
		v := new(version)
		v.alloc.end, v.alloc.used = chunks*space.ChunkSize*8, chunks*(space.ChunkSize*8-2)
		if err := p.resetTo(v); err != nil {
			t.Fatal(err)
		}
		rng := rand.New(rand.NewPCG(1, 2))
		for c := range uint64(chunks) {
			raw := bytes.Repeat([]byte{0xff}, space.ChunkSize)
			raw[rng.IntN(len(raw))] = piece
			if err := p.bitmap.Put(t.Context(), binary.BigEndian.AppendUint64(nil, c), raw); err != nil {
				t.Fatal(err)
			}
		}
		root, err := p.bitmap.Flush(&pageWriter{p: &fileBackend{space: spaceBeyondFile(t), seal: seal, file: p.file, cache: p.cache}})
		if err != nil {
			t.Fatal(err)
		}
		v.alloc.bitmap = root
		if err := p.resetTo(v); err != nil {
			t.Fatal(err)
		}
		for i := range 6 {
			for range []int{500, 5000, 3}[i%3] {
				if err := p.space.Free(v.version+1, space.Run{At: rng.Uint64N(v.alloc.end), Pages: 1}); err != nil {
					t.Fatal(err)
				}
			}
			next := v.nextHead(false)
			_, made, err := p.writePages(t.Context(), v, next, tree.Open(p, p.cache, tree.Ref{}))
			if err != nil {
				t.Fatalf("%s, commit %d: %v", name, i, err)
			}
			p.space.Release(made.version)
			v = made
		}
	}
}

// spaceBeyondFile returns an allocator for pages beyond the end of the test's file.
func spaceBeyondFile(t *testing.T) *space.Space {
	s, err := space.New(func(uint64) ([]byte, error) { return nil, nil }, 0, nil)
	if err != nil {
		t.Fatal(err)
	}
	for range 2100 {
		if _, err := s.Take(space.ChunkSize * 8); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// All file operations share a bounded number of threads. Otherwise a host with hundreds of projects would need a thread for
// each concurrent commit.
func TestFilesWaitForThreads(t *testing.T) {
	files := Dir(t.TempDir())
	f, err := files.Create("x")
	if err != nil {
		t.Fatal(err)
	}
	for name, call := range map[string]func() error{
		"Create":   func() error { f, err := files.Create("y"); return errors.Join(err, f.Close()) },
		"Open":     func() error { f, err := files.Open("x"); return errors.Join(err, f.Close()) },
		"Sync":     files.Sync,
		"Lock":     func() error { unlock, err := files.Lock("lock"); return errors.Join(err, unlock()) },
		"WriteAt":  func() error { _, err := f.WriteAt([]byte("x"), 0); return err },
		"ReadAt":   func() error { _, err := f.ReadAt(nil, 0); return err },
		"Size":     func() error { _, err := f.Size(); return err },
		"Truncate": func() error { return f.Truncate(1) },
		"fsync":    f.Sync,
	} {
		threadstest.Bounded(t, name, call)
	}
	threadstest.Bounded(t, "Rename", func() error { return files.Rename("y", "z") })
	threadstest.Bounded(t, "Remove", func() error { return files.(Remover).Remove("z") })
	threadstest.Bounded(t, "Close", f.Close)
}
