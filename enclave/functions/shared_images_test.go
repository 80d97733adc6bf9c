package functions

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/testing/ratiotest"
)

// observedTable is a table that counts queries. If images is set, it can alter the pages of program images.
type observedTable struct {
	*persisttest.Table
	heads, asks, pages atomic.Int64
	images             func(store string, pages [][]byte) [][]byte
}

func (s *observedTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	s.heads.Add(1)
	return s.Table.Head(ctx, store, version)
}

func (s *observedTable) Pages(ctx context.Context, store string, ids []persist.PageID) ([][]byte, error) {
	s.asks.Add(1)
	s.pages.Add(int64(len(ids)))
	pages, err := s.Table.Pages(ctx, store, ids)
	if s.images != nil && strings.HasPrefix(store, "image-") {
		pages = s.images(store, pages)
	}
	return pages, err
}

// One host evaluates a program, and the others load its image from the database. A tampered image only causes another evaluation,
// and never changes the code that runs.
func TestHostsShareImages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		runner := &imagingRunner{fakeRunner: newRunner(), build: "a"}
		table := &observedTable{Table: new(persisttest.Table)}
		s := newSite(t, 1, func(c *Config) { c.Runner, c.Table = runner, table })
		s.firstHost().pool.WorthKeeping = 0 // keep an image of every program, however quickly it loads
		deploy := func(project, code string, sequence uint64) {
			t.Helper()
			if _, err := s.clientAt(0, project, code).Deploy(t.Context(), s.owner, project, []byte(code), sequence); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		// cold calls the project on a newly added host, and checks how often that host evaluates the code.
		cold := func(name, project, code string, evaluations int64) {
			t.Helper()
			before := runner.loaded.Load()
			s.partitionHosts() // or it would relay the call
			w := s.addHost()
			w.host.pool.WorthKeeping = 0
			checkResult(t, mustCall(t, w.client(project, code), "version"), fmt.Sprintf("%q", code))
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
			"too large": func(string, [][]byte) [][]byte { return [][]byte{make([]byte, 512<<10+1)} },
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
		if _, err := s.clientAt(0, "p", "2").Delete(t.Context(), s.owner, "p"); err != nil {
			t.Fatal(err)
		}
		if left := s.listImages(); len(left) != 1 {
			t.Errorf("%d images are left after the deletion, want only that of project q", len(left))
		}
	})
}

// listImages returns the keys of all images that the hosts' store lists.
func (s *testSite) listImages() (list [][]byte) {
	s.t.Helper()
	err := s.firstHost().shared.Load().Store.View(s.t.Context(), func(tx *persist.Tx) error {
		list = slices.Collect(tx.Keys([]byte("i/")))
		return nil
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return list
}

// The first call of a project on a second host needs only a few round trips to the cluster and the database.
func TestRoundTripsOfAColdCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table, by := &observedTable{Table: new(persisttest.Table)}, new(requestCounter)
		s := newSite(t, 2, func(c *Config) {
			registers := c.Registers
			c.Table, c.Registers = table, func(id client.ProjectID) persist.Register { return requestCountingRegister{registers(id), by} }
		})
		s.partitionHosts()
		c := s.clientAt(0, "p", "v1")
		if _, err := c.Deploy(t.Context(), s.owner, "p", []byte("v1"), 1); err != nil {
			t.Fatal(err)
		}
		synctest.Wait() // each host reads a register in the background after its start
		keys := s.cfg.Keys.(testKeys).asked
		reads, heads, asks, before := by.reads.Load(), table.heads.Load(), table.asks.Load(), keys.Load()
		mustCall(t, s.clientAt(1, "p", "v1"), "echo")
		got := []int64{by.reads.Load() - reads, table.heads.Load() - heads, table.asks.Load() - asks, keys.Load() - before}
		if most := []int64{6, 5, 2, 1}; slices.ContainsFunc([]int{0, 1, 2, 3}, func(i int) bool { return got[i] > most[i] }) {
			t.Errorf("register reads, head queries, page queries and key requests of a cold call = %d, want at most %d", got, most)
		}
	})
}

// BenchmarkColdCall compares the first call of a large program that the host must evaluate with one that uses the image of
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
	table := &observedTable{Table: new(persisttest.Table)}
	s := newSite(b, 1, func(c *Config) { c.Runner, c.Table = runner, table })
	c := s.client("p", code.String())
	if _, err := c.Deploy(b.Context(), s.owner, "p", []byte(code.String()), 1); err != nil {
		b.Fatal(err)
	}
	if err := s.firstHost().Close(); err != nil { // the image stays in the table
		b.Fatal(err)
	}
	s.startHost()
	s.firstHost().pool.WorthKeeping = time.Hour
	c = s.client("p", code.String())
	cold := func(images func(string, [][]byte) [][]byte) func() error {
		return func() error {
			for s.firstHost().pool.Evict() {
			}
			if err := catalog.RemoveFile(s.cfg.Files, imageName(s.projectID("p"))); err != nil {
				return err
			}
			table.images = images
			_, err := c.Call(b.Context(), "echo", args("x"))
			return err
		}
	}
	ratiotest.Compare(b, "evaluated", cold(nil), cold(func(_ string, pages [][]byte) [][]byte { return make([][]byte, len(pages)) }))
}

// imagingRunner keeps images of its programs, as the engine does.
type imagingRunner struct {
	*fakeRunner
	build  string // LoadImage refuses the images of other builds
	images atomic.Int64
	given  engine.Limits
}

var _ project.ImageRunner = (*imagingRunner)(nil)

type imagedProgram struct {
	fakeProgram
	image []byte
}

func (p imagedProgram) Image() ([]byte, error) { return p.image, nil }

func (r *imagingRunner) Load(ctx context.Context, code []byte) (Program, error) {
	p, err := r.fakeRunner.Load(ctx, code)
	if err != nil {
		return nil, err
	}
	return imagedProgram{p.(fakeProgram), append([]byte(r.build), code...)}, nil
}

func (r *imagingRunner) LoadWithin(ctx context.Context, b engine.Bundle) (project.Program, error) {
	r.given = b.Limits
	return r.Load(ctx, b.Code)
}

func (r *imagingRunner) ImageID(b engine.Bundle) ([32]byte, error) {
	return sha256.Sum256(append([]byte(r.build), b.Code...)), nil
}

func (r *imagingRunner) LoadImage(b engine.Bundle, image []byte) (project.Program, error) {
	if !bytes.Equal(image, append([]byte(r.build), b.Code...)) {
		return nil, engine.ErrImage
	}
	r.images.Add(1)
	r.open.Add(1)
	return imagedProgram{fakeProgram{r.fakeRunner, string(b.Code)}, image}, nil
}

// After a restart, the host loads a program from its image. It evaluates the code again only if the image was tampered with, or is
// from another build.
func TestRestartsEvaluateNothing(t *testing.T) {
	t.Parallel()
	runner := &imagingRunner{fakeRunner: newRunner(), build: "a"}
	o := newProjectOwner(t, func(c *Config) { c.Runner = runner })
	o.host.pool.WorthKeeping = 0
	// restart restarts the host, calls the project, and checks how often the code was evaluated and how often loaded from an image.
	restart := func(name string, evaluations, images int64) {
		t.Helper()
		before, had := runner.loaded.Load(), runner.images.Load()
		o.restartHost()
		o.host.pool.WorthKeeping = 0
		checkResult(t, mustCall(t, o.client("p", "1"), "version"), `"1"`)
		if e, i := runner.loaded.Load()-before, runner.images.Load()-had; e != evaluations || i != images {
			t.Errorf("%s: %d evaluations and %d images, want %d and %d", name, e, i, evaluations, images)
		}
	}
	o.deployNext("0", client.Settings{})
	old := o.readImage()
	o.deployNext("1", client.Settings{})
	restart("as it was", 0, 1)
	raw := o.readImage()
	changed := slices.Clone(raw)
	changed[len(changed)-1] ^= 1
	for name, image := range map[string][]byte{"cut": raw[:len(raw)-1], "empty": nil, "changed": changed, "of other code": old} {
		o.writeImage(image)
		restart(name, 1, 0)
		restart(name+", mended", 0, 1)
	}
	runner.build = "b"
	restart("another build", 1, 0)
	restart("the same build", 0, 1)
	if _, bytes := o.host.local.Disk.Totals(); bytes != o.measureFileBytes() {
		t.Errorf("the host accounts for %d bytes, want the %d on disk", bytes, o.measureFileBytes())
	}
}

func (o *projectOwner) readImage() []byte {
	o.t.Helper()
	f, err := o.cfg.Files.Open(imageName(o.projectID("p")))
	if err != nil {
		o.t.Fatal(err)
	}
	defer f.Close()
	size, _ := f.Size()
	raw := make([]byte, size)
	if _, err := f.ReadAt(raw, 0); err != nil {
		o.t.Fatal(err)
	}
	return raw
}

func (o *projectOwner) writeImage(raw []byte) {
	o.t.Helper()
	f, err := o.cfg.Files.Create(imageName(o.projectID("p")))
	if err != nil {
		o.t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt(raw, 0); err != nil {
		o.t.Fatal(err)
	}
}

func (o *projectOwner) measureFileBytes() int64 {
	o.t.Helper()
	n, _, err := persist.Size(o.cfg.Files, storeName(o.projectID("p")))
	if err != nil {
		o.t.Fatal(err)
	}
	return n + int64(len(o.readImage()))
}
