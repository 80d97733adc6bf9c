package functions

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/ratiotest"
)

// seeing counts what hosts ask of a table, and may change the images there.
type seeing struct {
	*persisttest.Table
	heads, asks, pages atomic.Int64
	images             func(store string, pages [][]byte) [][]byte
}

func (s *seeing) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	s.heads.Add(1)
	return s.Table.Head(ctx, store, version)
}

func (s *seeing) Pages(ctx context.Context, store string, ids []persist.PageID) ([][]byte, error) {
	s.asks.Add(1)
	s.pages.Add(int64(len(ids)))
	pages, err := s.Table.Pages(ctx, store, ids)
	if s.images != nil && strings.HasPrefix(store, "image-") {
		pages = s.images(store, pages)
	}
	return pages, err
}

// One host evaluates a program, and the others take its image. What the database makes of an image costs another evaluation, and changes no code.
func TestHostsShareImages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		runner := &imagingRunner{fakeRunner: newRunner(), build: "a"}
		table := &seeing{Table: new(persisttest.Table)}
		s := newSite(t, 1, func(c *Config) { c.Runner, c.Table = runner, table })
		s.host0().pool.WorthKeeping = 0
		deploy := func(project, code string, sequence uint64) {
			t.Helper()
			if _, err := s.at(0, project, code).Deploy(t.Context(), s.owner, project, []byte(code), sequence); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		// cold calls on a host that is new.
		cold := func(name, project, code string, evaluations int64) {
			t.Helper()
			before := runner.loaded.Load()
			w := s.join()
			w.host.pool.WorthKeeping = 0
			want(t, call(t, w.client(project, code), "version"), fmt.Sprintf("%q", code))
			synctest.Wait()
			if n := runner.loaded.Load() - before; n != evaluations {
				t.Errorf("%s: %d evaluations, want %d", name, n, evaluations)
			}
		}
		deploy("p", "1", 1)
		deploy("q", "1", 1)
		cold("as it was", "p", "1", 0)
		kept := map[string][][]byte{}
		for name, change := range map[string]func(store string, pages [][]byte) [][]byte{
			"changed": func(_ string, pages [][]byte) [][]byte {
				pages[0] = slices.Clone(pages[0])
				pages[0][len(pages[0])-1] ^= 1
				return pages
			},
			"gone":      func(_ string, pages [][]byte) [][]byte { return make([][]byte, len(pages)) },
			"too large": func(string, [][]byte) [][]byte { return [][]byte{make([]byte, imagePiece+1)} },
			"that of another project": func(store string, pages [][]byte) [][]byte {
				for other, theirs := range kept {
					if other != store {
						return theirs
					}
				}
				return pages
			},
		} {
			table.images = func(store string, pages [][]byte) [][]byte { kept[store] = pages; return pages }
			cold(name+", before", "p", "1", 0)
			cold(name+", before", "q", "1", 0)
			table.images = change
			cold(name, "p", "1", 1)
		}
		table.images = nil
		deploy("p", "2", 2)
		cold("other code", "p", "2", 0)
		runner.build = "b"
		cold("another build", "p", "2", 1)
		cold("another build, again", "p", "2", 0)
		runner.build = "a"
		cold("both builds", "p", "2", 0)
		if _, err := s.at(0, "p", "2").Delete(t.Context(), s.owner, "p"); err != nil {
			t.Fatal(err)
		}
		if left := s.images(); len(left) != 1 {
			t.Errorf("%d images are left of one project", len(left))
		}
	})
}

// images returns the stores of all images that the hosts know.
func (s *testSite) images() (list []string) {
	s.t.Helper()
	err := s.host0().common.store.View(s.t.Context(), func(tx *persist.Tx) error {
		for key := range tx.Keys([]byte(prefixImage)) {
			list = append(list, imageStore(string(key)))
		}
		return nil
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return list
}

// Images are bounded in number and size, and those go first that nobody has used for longest.
func TestImagesMakeRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := newClock()
		s := newSite(t, 1, func(c *Config) { c.DiskBytes, c.Clock = 10*imagesShare<<10, clock.now })
		c := s.host0().common
		key := func(project, image byte) string { return imageKey(ProjectID{project}, [32]byte{image}) }
		put := func(key string, size int) {
			t.Helper()
			clock.advance(2 * imageUsed)
			if err := c.putImage(t.Context(), key, make([]byte, size)); err != nil {
				t.Fatal(err)
			}
		}
		for project := range byte(10) {
			put(key(project, 0), 1<<10)
		}
		clock.advance(2 * imageUsed)
		c.usedImage(t.Context(), key(0, 0))
		put(key(10, 0), 2<<10)
		put(key(0, 1), 1<<10)
		put(key(0, 2), 1<<10)
		var want []string
		for _, k := range []string{key(0, 1), key(0, 2), key(4, 0), key(5, 0), key(6, 0), key(7, 0), key(8, 0), key(9, 0), key(10, 0)} {
			want = append(want, imageStore(k))
		}
		left := s.images()
		slices.Sort(want)
		slices.Sort(left)
		if !slices.Equal(left, want) {
			t.Errorf("left are\n%q, want\n%q", left, want)
		}
		for _, store := range []string{imageStore(key(0, 0)), imageStore(key(1, 0))} {
			if head, err := s.cfg.Table.Head(t.Context(), store, 0); err != nil || head.Version != 0 {
				t.Errorf("%s is still there: %v", store, err)
			}
		}
	})
}

// A host that opens a project which others have open asks little: each question takes time.
func TestWhatAColdCallAsks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table, by := &seeing{Table: new(persisttest.Table)}, new(counts)
		s := newSite(t, 2, func(c *Config) {
			registers := c.Registers
			c.Table, c.Registers = table, func(id ProjectID) persist.Register { return countsRegister{registers(id), by} }
		})
		c := s.at(0, "p", "v1")
		if _, err := c.Deploy(t.Context(), s.owner, "p", []byte("v1"), 1); err != nil {
			t.Fatal(err)
		}
		keys := s.cfg.Keys.(testKeys).asked
		reads, heads, asks, before := by.reads.Load(), table.heads.Load(), table.asks.Load(), keys.Load()
		call(t, s.at(1, "p", "v1"), "echo")
		got := []int64{by.reads.Load() - reads, table.heads.Load() - heads, table.asks.Load() - asks, keys.Load() - before}
		if most := []int64{6, 5, 2, 1}; slices.ContainsFunc([]int{0, 1, 2, 3}, func(i int) bool { return got[i] > most[i] }) {
			t.Errorf("a cold call reads registers, heads and pages, and asks for keys: %d, want at most %d", got, most)
		}
	})
}

// BenchmarkColdCall measures how many times as long the first call of a large program takes if the host has to evaluate it, as with the image of
// another host: go test -run '^$' -bench ColdCall -benchtime 1x -v ./enclave/functions
func BenchmarkColdCall(b *testing.B) {
	var code strings.Builder
	for i := range 6000 {
		fmt.Fprintf(&code, "function f%d(a, b) { const o = {x: a, y: b, z: [a, b, %[1]d]}; for (const k in o) if (o[k] > %[1]d) return k + 'text %[1]d'; return o }\n", i)
	}
	code.WriteString("export const echo = (x) => x")
	runner, err := realRunner()
	if err != nil {
		b.Fatal(err)
	}
	table := &seeing{Table: new(persisttest.Table)}
	s := newSite(b, 1, func(c *Config) { c.Runner, c.Table = runner, table })
	c := s.client("p", code.String())
	if _, err := c.Deploy(b.Context(), s.owner, "p", []byte(code.String()), 1); err != nil {
		b.Fatal(err)
	}
	if err := s.host0().Close(); err != nil { // it leaves the image
		b.Fatal(err)
	}
	s.start()
	s.host0().pool.WorthKeeping = time.Hour
	c = s.client("p", code.String())
	cold := func(images func(string, [][]byte) [][]byte) func() error {
		return func() error {
			for s.host0().pool.Evict() {
			}
			if err := catalog.RemoveFile(s.cfg.Files, imageName(s.project("p"))); err != nil {
				return err
			}
			table.images = images
			_, err := c.Call(b.Context(), "echo", args("x"))
			return err
		}
	}
	ratiotest.Compare(b, "evaluated", cold(nil), cold(func(_ string, pages [][]byte) [][]byte { return make([][]byte, len(pages)) }))
}
