package functions

import (
	"context"
	"crypto/ed25519"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"

	fnclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/enclave/secret"
)

// addIdleProjects writes catalog entries directly into the hosts' store, 1,000 in each transaction. Every second project has a
// schedule that is due next year.
func (s *testSite) addIdleProjects(t testing.TB, projects int) {
	t.Helper()
	now, owner := time.Now(), make([]byte, ed25519.PublicKeySize)
	for from := 0; from < projects; from += 1000 {
		err := s.firstHost().shared.Load().Store.Update(t.Context(), func(tx *persist.Tx) error {
			news, err := catalog.ReadNews(tx, nil)
			for i := from; i < min(projects, from+1000); i++ {
				var id fnclient.ProjectID
				binary.BigEndian.PutUint64(id[:], uint64(i)*0x9e3779b97f4a7c15) // the multiplier spreads the ids evenly
				e := &catalog.Entry{Owner: owner, Project: fmt.Sprint("idle-", i), Sequence: 1, Works: i%2 == 0, Bytes: 1 << 14}
				if e.Works {
					e.Plan = catalog.Plan{Due: now.AddDate(1, 0, 0).UnixMilli(), Planned: now.UnixMilli()}
					err = errors.Join(err, tx.Put(append([]byte("w/"), id[:]...), binary.BigEndian.AppendUint64(nil, e.Sequence)))
				}
				err = errors.Join(err, records.Put(tx, append([]byte("c/"), id[:]...), e), tx.Put(slices.Concat([]byte("o/"), owner, id[:]), nil))
				news.Totals.Projects++
				news.Totals.Bytes += e.Bytes
			}
			for part := range slices.Chunk(news.Counters, 4) {
				binary.BigEndian.PutUint32(part, binary.BigEndian.Uint32(part)+1)
			}
			return errors.Join(err, records.Put(tx, []byte("n"), news.Totals), tx.Put([]byte("g"), news.Counters))
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

// readTotals returns what the hosts' store counts now.
func (s *testSite) readTotals() catalog.Totals {
	s.t.Helper()
	shared := s.firstHost().shared.Load()
	if err := shared.Refresh(s.t.Context()); err != nil {
		s.t.Fatal(err)
	}
	return shared.Totals()
}

// The allocations of a heartbeat and of a call hardly grow with the number of idle projects.
func TestIdleProjectsCostNothing(t *testing.T) { synctest.Test(t, idleProjectsCostNothing) }

func idleProjectsCostNothing(t *testing.T) {
	var first [3]float64
	for _, projects := range []int{100, 10_000} {
		table := &observedTable{Table: new(persisttest.Table)}
		s := newSite(t, 1, func(c *Config) { c.Table, c.MaxProjects = table, 1<<20 })
		s.addIdleProjects(t, projects)
		s.deploy("p", "v1", 1)
		client := s.client("p", "v1")
		beat := func() {
			time.Sleep(site.Pulse)
			synctest.Wait()
		}
		beat() // lets the host and its worker learn of all projects
		got := [3]float64{
			testing.AllocsPerRun(8, beat), // stays under a minute, after which the worker would check the clock
			testing.AllocsPerRun(20, func() { mustCall(t, client, "add", "count") }),
			testing.AllocsPerRun(5, func() { // a project that was closed
				for s.firstHost().pool.Evict() {
				}
				mustCall(t, client, "echo")
			}),
		}
		if first[0] == 0 {
			first = got
			continue
		}
		for i, what := range []string{"a pulse", "a call", "a cold call"} {
			if got[i] > 4*first[i]+200 { // allows for the deeper tree of the hosts' store, which each commit changes
				t.Errorf("%s allocates %.0f times beside %d projects, and %.0f times beside 100", what, got[i], projects, first[i])
			}
		}
		if total := s.readTotals(); total.Projects != int64(projects)+1 {
			t.Errorf("totals = %+v, want %d projects", total, projects+1)
		}
	}
}

// A restarted host does not open a project whose schedule is not due yet, and still runs the schedule on time.
func TestDistantScheduleKeepsNoProjectOpen(t *testing.T) {
	for name, shared := range map[string]bool{"files": false, "table": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t, 1, func(c *Config) {
					if !shared {
						c.Table, c.Address = nil, ""
					}
				})
				c := s.client("p", "v1")
				if _, err := c.DeployWith(t.Context(), s.owner, "p", []byte("v1"), 1, fnclient.Settings{Schedules: []fnclient.Schedule{{Every: time.Hour, Function: "add", Args: args("count")}}}); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				if err := s.firstHost().Close(); err != nil {
					t.Fatal(err)
				}
				s.startHost()
				loaded := s.runner.loaded.Load()
				time.Sleep(50 * time.Minute)
				if n := s.runner.loaded.Load() - loaded; n != 0 {
					t.Errorf("the project was opened %d times, want 0", n)
				}
				time.Sleep(20 * time.Minute)
				c = s.client("p", "v1")
				if got := mustCall(t, c, "get", "count"); got != `"x"` {
					t.Errorf(`after an hour: %s, want "x"`, got)
				}
				// A call that was accepted does not wait for the schedule.
				if _, err := c.Start(t.Context(), "add", args("count")); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				if got := mustCall(t, c, "get", "count"); got != `"xx"` {
					t.Errorf(`after an accepted call: %s, want "xx"`, got)
				}
			})
		})
	}
}

// A new deployment's schedule starts without waiting for the next run of the old schedule, whichever host has the project open.
func TestNewSchedulesBeginAtOnce(t *testing.T) {
	// deploysIt says whether the deployments go to the project's owning host, or to the other one.
	for _, deploysIt := range []bool{false, true} {
		t.Run(fmt.Sprint("by the host that looks after it: ", deploysIt), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t, 2)
				s.partitionHosts()
				time.Sleep(2 * site.Pulse)
				by, other := s.hosts[0], s.hosts[1]
				if by.host.pool.Site().Owns(wire.ProjectID(s.projectID("p"))) != deploysIt {
					by, other = other, by
				}
				deploys := func(code string, sequence uint64, every time.Duration) {
					t.Helper()
					_, err := by.client("p", code).DeployWith(t.Context(), s.owner, "p", []byte(code), sequence, fnclient.Settings{Schedules: []fnclient.Schedule{{Every: every, Function: "add", Args: args("count")}}})
					if err != nil {
						t.Fatal(err)
					}
				}
				deploys("v1", 1, 24*time.Hour)
				time.Sleep(time.Minute)
				for _, w := range []*testHost{by, other} { // both know when it runs next
					for w.host.pool.Evict() {
					}
					mustCall(t, w.client("p", "v1"), "echo")
				}
				for other.host.pool.Evict() {
				}
				deploys("v2", 2, time.Minute)
				time.Sleep(2*time.Minute + 30*time.Second)
				if got := mustCall(t, by.client("p", "v2"), "get", "count"); got != `"xx"` {
					t.Errorf(`after more than two minutes: %s, want "xx"`, got)
				}
			})
		})
	}
}

// The projects of all hosts share the quota TableBytes. When it is used up, reads and deletions still work.
func TestHostsShareTheTableQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2, func(c *Config) { c.TableBytes = 256 << 10 })
		c, other := s.deployNext("p", "v1", fnclient.Settings{}), s.deployNext("q", "v1", fnclient.Settings{})
		value := strings.Repeat("v", 10_000)
		n := 0
		for ; n < 100; n++ {
			_, err := c.Call(t.Context(), "put", args(fmt.Sprint(n), value))
			if refusal, ok := errors.AsType[*fnclient.CallError](err); ok && refusal.Code == fnclient.CodeStorageFull {
				break
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		if n < 10 || n > 25 { // between about half of the quota and all of it
			t.Errorf("%d values of 10 kB fit into 256 KiB, want 10 to 25", n)
		}
		for range 2 {
			expectRefusal(t, c, fnclient.CodeStorageFull, "put", "more", value)
			if got := mustCall(t, c, "get", "0"); len(got) < len(value) {
				t.Errorf("read from a full table: %d bytes, want the whole value", len(got))
			}
			mustCall(t, c, "put", "0", value[1:]) // does not grow
		}
		fill := func() error {
			var err error
			for i := range 5 {
				_, one := other.Call(t.Context(), "put", args(fmt.Sprint(i), value))
				err = errors.Join(err, one)
			}
			return err
		}
		for i := range n {
			mustCall(t, c, "delete", fmt.Sprint(i))
		}
		if err := fill(); err != nil {
			t.Errorf("write to project q after p has deleted its data: %v", err)
		}
		total := s.readTotals()
		var bytes int64
		for _, name := range []string{"p", "q"} {
			bytes += s.readCatalogEntry(name).Bytes
		}
		if total.Projects != 2 || total.Bytes != bytes || total.Bytes > s.cfg.TableBytes {
			t.Errorf("totals = %+v, want 2 projects with the %d bytes of their catalog entries, within the quota", total, bytes)
		}
		if l, err := c.Projects(t.Context(), s.owner); err != nil || len(l.Projects) != 2 {
			t.Errorf("the owner's list: %+v, %v, want 2 projects", l, err)
		}
	})
}

// A project frees quota on one host, and another project uses it. A second host must not assume that the first project still has
// it.
func TestTableQuotaFreedOnAnotherHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2, func(c *Config) { c.TableBytes = 200 << 10 })
		s.partitionHosts()
		s.deployNext("p", "v1", fnclient.Settings{})
		s.deployNext("q", "v1", fnclient.Settings{})
		value := strings.Repeat("v", 100_000)
		first, second := s.clientAt(0, "p", "v1"), s.clientAt(1, "p", "v1")
		mustCall(t, second, "put", "a", value)
		mustCall(t, first, "delete", "a")
		mustCall(t, first, "put", "b", "small")
		mustCall(t, s.clientAt(0, "q", "v1"), "put", "a", value)
		expectRefusal(t, second, fnclient.CodeStorageFull, "put", "a", value)
	})
}

var deployedProjects = flag.Int("projects.deployed", 200, "how many projects BenchmarkHundredThousandProjects really deploys, from 200 to 100000")

// BenchmarkHundredThousandProjects prints what a host in PostgreSQL costs beside 100,000 projects of which ten are busy. Some are deployed, and the
// others are entries of the hosts' store: that is all that a host sees of a project that nobody uses. To deploy them all, add
// -timeout 2h -args -projects.deployed=100000.
func BenchmarkHundredThousandProjects(t *testing.B) {
	url, schema := postgrestest.Schema(t)
	table, err := postgres.Open(t.Context(), postgres.Config{URL: url, Schema: schema})
	if err != nil {
		t.Fatal(err)
	}
	defer table.Close()
	s := newSite(t, 1, func(c *Config) { c.Table, c.MaxProjects = table, 1<<20 })
	const all, deployed, busy = 100_000, 200, 10
	measure := func(what string) {
		t.Helper()
		for i := range busy {
			mustCall(t, s.client(fmt.Sprint(i), "v1"), "add", "count") // opens it
		}
		median := func(n int, do func(int)) time.Duration {
			var all []time.Duration
			for i := range n {
				all = append(all, measureDuration(func() { do(i) }))
			}
			slices.Sort(all)
			return all[n/2]
		}
		pulse := median(21, func(i int) { // like a heartbeat, this reads hosts and work, and changes one record
			shared := s.firstHost().shared.Load()
			err := shared.Store.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("benchmark"), []byte{byte(i)}) })
			if err := errors.Join(err, shared.Refresh(t.Context())); err != nil {
				t.Error(err)
			}
		})
		add := median(50, func(i int) { mustCall(t, s.client(fmt.Sprint(i%busy), "v1"), "add", "count") })
		cold := median(20, func(i int) { mustCall(t, s.client(fmt.Sprint(busy+i), "v1"), "echo") })
		list := measureDuration(func() {
			if l, err := s.client("0", "v1").Projects(t.Context(), s.owner); err != nil || len(l.Projects) != deployed {
				t.Errorf("the owner's list has %d projects, %v, want 200", len(l.Projects), err)
			}
		})
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		t.Logf("%s: a pulse %v, a call that writes %v, the first call of a project %v, an owner's list %v, heap %d MiB", what, pulse, add, cold, list, m.HeapAlloc>>20)
	}
	start := time.Now()
	for i := range deployed {
		s.deploy(fmt.Sprint(i), "v1", 1)
	}
	t.Logf("%d deployments in %v", deployed, time.Since(start))
	measure("beside none")
	s.deployMore(t, deployed, *deployedProjects, url, schema)
	s.addIdleProjects(t, all-max(deployed, *deployedProjects))
	if err := s.firstHost().Close(); err != nil {
		t.Fatal(err)
	}
	t.Logf("a host starts in %v", measureDuration(s.startHost))
	measure(fmt.Sprint("among ", all))
}

// deployMore raises the number of deployed projects from from to to, with 100 for each owner. It logs the costs after each tenth.
func (s *testSite) deployMore(t testing.TB, from, to int, url, schema string) {
	t.Helper()
	if to <= from {
		return
	}
	database, err := pgx.Connect(t.Context(), url)
	if err != nil {
		t.Fatal(err)
	}
	defer database.Close(t.Context())
	defer func(first ed25519.PrivateKey) { s.owner = first }(s.owner)
	part, start := max(1, (to-from)/10), time.Now()
	for i := range to - from {
		if i%100 == 0 {
			s.owner = ed25519.NewKeyFromSeed(fmt.Appendf(nil, "%032d", i))
		}
		s.deploy(fmt.Sprint(i), "v1", 1)
		if (i+1)%part > 0 {
			continue
		}
		each := time.Since(start) / time.Duration(part)
		var size int64
		const tables = "select sum(pg_total_relation_size(format('%I.%I', schemaname, tablename)))::bigint from pg_tables where schemaname = $1"
		if err := database.QueryRow(t.Context(), tables, schema).Scan(&size); err != nil {
			t.Fatal(err)
		}
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		t.Logf("%d projects: %v for each, database %d MiB, heap %d MiB, %d goroutines", from+i+1, each.Round(10*time.Microsecond), size>>20, m.HeapAlloc>>20, runtime.NumGoroutine())
		start = time.Now()
	}
}

// Each store in the database counts against MaxProjects, even if its first deployment failed, or if hosts checked the limit
// concurrently.
func TestEveryStoreCountsAsAProject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const most = 2
		for name, code := range map[string]string{"deployments that fail": strings.Repeat("v", 30_000), "deployments at the same time": "v1"} {
			s := newSite(t, 2, func(c *Config) { c.MaxProjects, c.ProjectBytes, c.Keys = most, 20_000, slowKeys{c.Keys} })
			var all sync.WaitGroup
			for i := range 3 * most {
				project := fmt.Sprint("p", i)
				all.Go(func() { _, _ = s.clientAt(i%2, project, code).Deploy(t.Context(), s.owner, project, []byte(code), 1) })
			}
			all.Wait()
			stores := 0
			for i := range 3 * most {
				if there, err := s.firstHost().pool.Site().Known(t.Context(), wire.ProjectID(s.projectID(fmt.Sprint("p", i)))); err != nil || there {
					stores++
				}
			}
			if stores != most {
				t.Errorf("%s: %d stores, want %d", name, stores, most)
			}
		}
	})
}

// slowKeys take a second for each key.
type slowKeys struct{ KeySource }

func (k slowKeys) Key(ctx context.Context, name, purpose string) (secret.Key, error) {
	time.Sleep(time.Second)
	return k.KeySource.Key(ctx, name, purpose)
}
