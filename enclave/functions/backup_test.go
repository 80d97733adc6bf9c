package functions

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/kds/api"
)

// A host with more projects than it may have open is backed up while callers write. Another machine has all of them as they were at one moment: an
// order is in the second project only if it is in the first. A project whose disk is damaged harms no other.
func TestBackupWhileCallsGoOn(t *testing.T) {
	t.Parallel()
	const projects, callers = 6, 3
	registers, mu := map[ProjectID]*persisttest.Register{}, sync.Mutex{}
	w := newWorld(t, func(c *Config) {
		c.MaxOpen, c.NoFreshnessUnsafe = 3, false
		c.Registers = func(id ProjectID) persist.Register {
			mu.Lock()
			defer mu.Unlock()
			if registers[id] == nil {
				registers[id] = new(persisttest.Register)
			}
			return registers[id]
		}
	})
	name := func(i int) string { return fmt.Sprint("p", i) }
	for i := range projects {
		w.deploy(name(i), "v1", 1)
		call(t, w.client(name(i), "v1"), "put", "first", name(i))
	}
	damaged := storeName(w.project(name(projects - 1)))
	disk := w.cfg.Files.(*persisttest.Files)
	raw := disk.Bytes(damaged + ".a")
	for at := 4 * 4096; at < len(raw); at += 4096 {
		raw[at] ^= 1
	}
	call(t, w.client(name(0), "v1"), "get", "first") // others are open now
	call(t, w.client(name(1), "v1"), "get", "first")
	call(t, w.client(name(2), "v1"), "get", "first")
	disk.Set(damaged+".a", raw)

	ctx, stop := context.WithCancel(t.Context())
	var running, begun sync.WaitGroup
	begun.Add(callers)
	for who := range callers {
		first, second := w.client(name(0), "v1"), w.client(name(1), "v1")
		running.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				key := fmt.Sprintf("order/%d/%d", who, n)
				for _, c := range []*Client{first, second} {
					if _, err := c.Call(context.WithoutCancel(ctx), "put", args(key, "1")); err != nil {
						t.Errorf("a call beside the backup: %v", err)
						return
					}
				}
				if n == 0 {
					begun.Done()
				}
			}
		})
	}
	begun.Wait()
	var out bytes.Buffer
	b := backup.NewWriter(&out, backup.Manifest{Cluster: api.ID{1}, Constraint: testRuntime})
	err := w.host.Backup(t.Context(), b)
	stop()
	running.Wait()
	if err == nil {
		err = b.Close(ed25519.NewKeyFromSeed(make([]byte, 32)), 1)
	}
	if err != nil {
		t.Fatal(err)
	}
	if len(b.Stores) != projects-1 || len(b.Left) != 1 || b.Left[0].Name != damaged || !strings.Contains(b.Left[0].Reason, "damaged") {
		t.Fatalf("%d stores, and left out %+v", len(b.Stores), b.Left)
	}

	file, dir := filepath.Join(t.TempDir(), "b"), t.TempDir()
	if err := os.WriteFile(file, out.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	read, err := backup.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer read.Close()
	if err := read.Restore(t.Context(), dir); err != nil {
		t.Fatal(err)
	}
	accepted := map[ProjectID]*persisttest.Register{} // people have let each register take its state
	for _, s := range read.Stores {
		id, err := ParseProjectID(strings.TrimPrefix(s.Register, "functions/store/"))
		if err != nil {
			t.Fatal(err)
		}
		accepted[id] = new(persisttest.Register)
		if err := accepted[id].Swap(t.Context(), 1, s.State); err != nil {
			t.Fatal(err)
		}
	}
	mu.Lock()
	registers = accepted
	mu.Unlock()
	w.cfg.Files, w.cfg.MaxOpen = persist.Dir(dir), 64
	w.restart()
	for i := range projects - 1 {
		if got := call(t, w.client(name(i), "v1"), "get", "first"); got != `"`+name(i)+`"` {
			t.Errorf("project %d has %s", i, got)
		}
	}
	has := func(project, who, n int) bool {
		return call(t, w.client(name(project), "v1"), "get", fmt.Sprintf("order/%d/%d", who, n)) != "null"
	}
	for who := range callers {
		n := 0
		for ; has(1, who, n); n++ {
			if !has(0, who, n) {
				t.Errorf("order %d of caller %d is in the second project only", n, who)
			}
		}
		if n == 0 {
			t.Errorf("the orders of caller %d are not there", who)
		}
	}
	refused(t, w.client(name(projects-1), "v1"), CodeProjectNotFound, "get", "first")
}
