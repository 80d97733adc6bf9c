package hosts

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// This file has two benchmarks on a daemonSite. BenchmarkRotation measures a key rotation under load. BenchmarkSizes measures the resources
// that a call uses, for capacity planning.

var (
	rotationProjects = flag.Int("rotation.projects", 1000, "projects of the host that BenchmarkRotation rotates")
	rotationMiB      = flag.Int("rotation.mib", 1024, "their data. The first project has a quarter of it")
)

const rotationLedger = `
export async function fill(from, count) {
	const value = crypto.getRandomValues(new Uint8Array(16384));
	for (let i = from; i < from + count; i++) await kv.put('v/' + i, value);
}
export async function tick() { await kv.increment('ticks'); }
export async function state() { return [crypto.getProjectKey(), (await kv.get('v/0', 'bytes')).byteLength]; }
`

// BenchmarkRotation rotates and retires the keys of a function host under calls. It reports the time, the longest call, and the host's memory.
//
//	go test -v -timeout 1h ./integration/hosts -run '^$' -bench Rotation -benchtime 1x
func BenchmarkRotation(b *testing.B) {
	for _, place := range []string{"files", "database"} {
		b.Run(place, func(b *testing.B) {
			s := startDaemonSite(b)
			if place == "files" {
				s.store = ""
			}
			s.bindToPolicy("2")
			s.image = "2"
			limits := fmt.Sprintf("limits: {projects: %d, project_mib: %d}\n", *rotationProjects, *rotationMiB/2)
			s.startHost(b, "fn", "", limits)
			clients := s.fillProjects(b)
			want := statesOf(b, clients)
			busy := clients[:4] // the large project, and three small ones

			quiet := time.After(5 * time.Second)
			s.reportCalls(b, "before", busy, func() { <-quiet })
			began := time.Now()
			s.reportCalls(b, "during", busy, func() {
				s.approveKeyCommand(b, "rotate")
				for tick := time.Tick(100 * time.Millisecond); !s.daemon["fn"].Says("all stores have moved"); <-tick {
					if !s.daemon["fn"].Lives() {
						b.Fatal(s.daemon["fn"].Tail())
					}
				}
			})
			b.ReportMetric(time.Since(began).Seconds(), "s/rotation")
			s.approveKeyCommand(b, "disable", "--key-version", "1")
			s.daemon["fn"].Stop(b)
			s.startHost(b, "fn", "", limits)
			for i := range clients {
				clients[i] = s.newClient(b, fmt.Sprint("p", i), rotationLedger)
			}
			if !slices.Equal(statesOf(b, clients), want) {
				b.Fatal("projects have other keys or data after the retirement")
			}
		})
	}
}

// fillProjects deploys the projects, and gives them their data in values of 16 KiB.
func (s *daemonSite) fillProjects(b *testing.B) []*client.Client {
	values := *rotationMiB * 64
	clients := make([]*client.Client, *rotationProjects)
	for i := range clients {
		clients[i] = s.deployProject(b, fmt.Sprint("p", i), rotationLedger, client.Settings{})
		count := values / 4
		if i > 0 {
			count = (values-count)/(len(clients)-1) + 1
		}
		for from := 0; from < count; from += 128 {
			if _, err := clients[i].Call(b.Context(), "fill", fmt.Appendf(nil, "[%d,%d]", from, min(128, count-from))); err != nil {
				b.Fatal(err)
			}
		}
	}
	return clients
}

func statesOf(b *testing.B, clients []*client.Client) (states []string) {
	for _, c := range clients {
		r, err := c.Call(b.Context(), "state", []byte("[]"))
		if err != nil {
			b.Fatal(err)
		}
		states = append(states, string(r.Value))
	}
	return states
}

// approveKeyCommand runs a subcommand of 'claviger key' for the policy of bindToPolicy, and submits it with the approver's signature.
func (s *daemonSite) approveKeyCommand(t testing.TB, command ...string) {
	s.Claviger(slices.Concat([]string{"key"}, command, []string{"ops/functions", "--sim", "world.json", "--out", "keys.json"})...)
	text, err := os.ReadFile(filepath.Join(s.Dir, "keys.json"))
	if err != nil {
		t.Fatal(err)
	}
	s.WriteFile("keys.sig", string(governtest.New(1).Sign(govern.Namespace, text)))
	s.Claviger("policy", "submit", "keys.json", "keys.sig", "--sim", "world.json")
}

var residentKiB = regexp.MustCompile(`VmRSS:\s+(\d+)`)

// reportCalls lets each client write again and again while work runs. A call that fails ends the benchmark.
func (s *daemonSite) reportCalls(b *testing.B, when string, clients []*client.Client, work func()) {
	var mu sync.Mutex
	var waits []time.Duration
	resident, ended := 0, make(chan struct{})
	var callers errgroup.Group
	for _, c := range clients {
		callers.Go(func() error {
			for {
				select {
				case <-ended:
					return nil
				case <-time.After(10 * time.Millisecond):
				}
				began := time.Now()
				if _, err := c.Call(b.Context(), "tick", []byte("[]")); err != nil {
					return err
				}
				took, now := time.Since(began), 0
				status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.daemon["fn"].Cmd.Process.Pid)) // other systems report 0
				if found := residentKiB.FindSubmatch(status); found != nil {
					_, _ = fmt.Sscan(string(found[1]), &now)
				}
				mu.Lock()
				waits, resident = append(waits, took), max(resident, now)
				mu.Unlock()
			}
		})
	}
	work()
	close(ended)
	if err := callers.Wait(); err != nil {
		b.Fatal(err)
	}
	slices.Sort(waits)
	b.Logf("%s the rotation: %d calls, median %v, longest %v; the host has up to %d MiB", when, len(waits),
		waits[len(waits)/2].Round(time.Millisecond/10), waits[len(waits)-1].Round(time.Millisecond), resident>>10)
}

// The indexes of a cost. Processor times are in milliseconds.
const (
	ofHosts    = iota // function hosts
	ofDatabase        // PostgreSQL, all processes
	ofNodes           // key nodes, all three
	ofLog             // KiB of the database's write-ahead log
	ofEntries         // entries in the log of the cluster
	parts
)

var partNames = [parts]string{"hosts, ms", "database, ms", "key nodes, ms", "WAL, KiB", "raft entries"}

// cost is the use of each resource.
type cost [parts]float64

// callKinds are the measured loads: a function, and the numbers of projects and callers.
var callKinds = []struct {
	name, function    string
	projects, callers int
}{
	{"computes", "nothing", 8, sizesCallers}, {"reads", "ticks", 8, sizesCallers}, {"writes", "tick", 8, sizesCallers},
	{"writes, one project", "tick", 1, sizesCallers}, {"writes alone", "tick", 1, 1},
}

const sizesCallers = 16

// BenchmarkSizes measures the cost of each kind of call with one, two and four function hosts. It fits a linear model, and compares its
// prediction with a mixed load on three hosts. docs/reference/benchmarks.md has the result.
//
//	go test -v ./integration/hosts -run '^$' -bench Sizes -benchtime 1x -args -hosts.time=3s
func BenchmarkSizes(t *testing.B) {
	s := startDaemonSite(t)
	s.StartNode("b")
	s.StartNode("c")
	var clients []*client.Client
	points := make([]map[int]cost, len(callKinds)) // by the number of hosts
	t.Logf("%-6s %-20s %8s  %-10s %s", "hosts", "each call", "calls/s", "limit", strings.Join(partNames[:], "  "))
	for hosts := 1; hosts <= 4; hosts++ {
		s.startHost(t, fmt.Sprintf("fn-%d", hosts), "", "")
		for i := len(clients); i < 8; i++ {
			clients = append(clients, s.deployProject(t, fmt.Sprintf("sizes-%d", i), callsLedger, client.Settings{}))
		}
		if hosts == 3 {
			continue // reserved for testing the prediction
		}
		idle := s.measureIdle(t, hosts)
		for kind, k := range callKinds {
			if points[kind] == nil {
				points[kind] = map[int]cost{}
			}
			points[kind][hosts] = s.measureLoad(t, fmt.Sprintf("%-6d %-20s", hosts, k.name), idle, clients, func() int { return kind })
		}
	}
	s.daemon["fn-4"].Stop(t)
	s.setHost("fn-4", "")
	delete(s.pids, "fn-4")
	share := []float64{0.5, 0.35, 0.15, 0}
	got := s.measureLoad(t, fmt.Sprintf("%-6d %-20s", 3, "50 % 35 % 15 %"), s.measureIdle(t, 3), clients, func() int {
		switch n := rand.Float64(); {
		case n < share[0]:
			return 0
		case n < share[0]+share[1]:
			return 1
		}
		return 2
	})
	for part := range got {
		want := 0.0
		for kind, n := range share {
			want += n * predictCost(points[kind], part, 3)
		}
		// Infrequent writes are rarely grouped into one commit, so also predict with the cost of a single writer.
		most := want + share[2]*(predictCost(points[4], part, 3)-predictCost(points[2], part, 3))
		t.Logf("%-14s it is %.3f; the model says %.3f (%+.0f %%), and %.3f (%+.0f %%) for writes that share no commits", partNames[part], got[part],
			want, 100*(want/got[part]-1), most, 100*(most/got[part]-1))
	}
}

// predictCost fits a line to the measurements by least squares, and evaluates it for a number of hosts. The variable is the share of relayed
// calls, which is (n-1)/n with n hosts.
func predictCost(points map[int]cost, part, hosts int) float64 {
	x := func(hosts int) float64 { return float64(hosts-1) / float64(hosts) }
	var n, sx, sy, sxx, sxy float64
	for hosts, c := range points {
		n++
		sx += x(hosts)
		sy += c[part]
		sxx += x(hosts) * x(hosts)
		sxy += x(hosts) * c[part]
	}
	slope := (n*sxy - sx*sy) / (n*sxx - sx*sx)
	return (sy-slope*sx)/n + slope*x(hosts)
}

// measureIdle returns what the site uses in one second without calls.
func (s *daemonSite) measureIdle(t testing.TB, hosts int) (c cost) {
	t.Helper()
	before, began := s.totalCost(t), time.Now()
	time.Sleep(*hostsTime)
	after, took := s.totalCost(t), time.Since(began).Seconds()
	for part := range c {
		c[part] = (after[part] - before[part]) / took
	}
	t.Logf("%-6d %-20s %8s  %-10s %s", hosts, "a second without any", "", "", c)
	return c
}

// String is a row of the table.
func (c cost) String() (text string) {
	for part, n := range c {
		text += fmt.Sprintf("%*.3f  ", len(partNames[part]), n)
	}
	return text
}

// measureLoad runs callers for a while, and returns the cost of one call, without the idle cost. next chooses each call's index in callKinds.
func (s *daemonSite) measureLoad(t testing.TB, title string, idle cost, clients []*client.Client, next func() int) cost {
	t.Helper()
	run := func(last time.Duration) int64 {
		var done atomic.Int64
		var calling sync.WaitGroup
		until := time.Now().Add(last)
		for i := range sizesCallers {
			calling.Go(func() {
				for time.Now().Before(until) {
					k := callKinds[next()]
					if i >= k.callers {
						return
					}
					_, err := clients[i%k.projects].Call(context.Background(), k.function, []byte("[]"))
					if err == nil {
						done.Add(1)
					} else if !errors.Is(err, client.ErrBusy) {
						t.Errorf("a call under load failed: %v", err)
						return
					}
				}
			})
		}
		calling.Wait()
		return done.Load()
	}
	run(*hostsTime / 4) // every host opens the projects
	before := s.totalCost(t)
	busy := machineBusy(t)
	began := time.Now()
	calls := float64(run(*hostsTime))
	took := time.Since(began)
	after := s.totalCost(t)
	var c cost
	for part := range c {
		c[part] = (after[part] - before[part] - idle[part]*took.Seconds()) / math.Max(1, calls)
	}
	share := (machineBusy(t) - busy).Seconds() / took.Seconds() / float64(runtime.NumCPU())
	limit := "processors"
	if share < 0.9 {
		limit = "waiting"
	}
	t.Logf("%s %8.0f  %-10s %s", title, calls/took.Seconds(), limit, c)
	return c
}

// totalCost is what the parts of the site have used up to now.
func (s *daemonSite) totalCost(t testing.TB) (c cost) {
	t.Helper()
	for _, pid := range s.pids {
		c[ofHosts] += processorTime(t, strconv.Itoa(pid), false)
	}
	for _, n := range s.Nodes {
		c[ofNodes] += processorTime(t, strconv.Itoa(n.Cmd.Process.Pid), false)
	}
	raw, err := os.ReadFile(filepath.Join(s.server.Dir, "data", "postmaster.pid"))
	if err != nil {
		t.Fatal(err)
	}
	postmaster, _, _ := strings.Cut(string(raw), "\n")
	c[ofDatabase] = processorTime(t, postmaster, true)
	stats, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, name := range stats {
		if pid := filepath.Base(filepath.Dir(name)); parentOf(pid) == postmaster {
			c[ofDatabase] += processorTime(t, pid, false)
		}
	}
	db, err := pgx.Connect(t.Context(), s.server.Admin())
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close(t.Context())
	if err := db.QueryRow(t.Context(), "select (pg_current_wal_insert_lsn() - '0/0')::float8 / 1024").Scan(&c[ofLog]); err != nil {
		t.Fatal(err)
	}
	c[ofEntries] = s.appliedIndex(t)
	return c
}

// appliedIndex is how many entries the log of the cluster has.
func (s *daemonSite) appliedIndex(t testing.TB) float64 {
	t.Helper()
	s.admin["a"] = texttest.ReadSetting(t, filepath.Join(s.Dir, "a.yaml"), "admin: ")
	defer delete(s.admin, "a")
	for line := range strings.Lines(s.getAdmin("a", "/metrics")) {
		if value, ok := strings.CutPrefix(line, "claviger_raft_applied_index "); ok {
			n, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
			if err != nil {
				t.Fatal(err)
			}
			return n
		}
	}
	t.Fatal("the node does not export claviger_raft_applied_index")
	return 0
}

// statOf are the fields of /proc/PID/stat from the third on; see proc(5).
func statOf(pid string) []string {
	raw, err := os.ReadFile("/proc/" + pid + "/stat")
	if err != nil {
		return nil // it has ended
	}
	return strings.Fields(string(raw[strings.LastIndexByte(string(raw), ')')+1:]))
}

func parentOf(pid string) string {
	if f := statOf(pid); len(f) > 1 {
		return f[1]
	}
	return ""
}

// processorTime returns the processor time of a process in milliseconds, optionally including its exited children.
func processorTime(t testing.TB, pid string, children bool) (ms float64) {
	t.Helper()
	f := statOf(pid)
	if len(f) < 15 {
		return 0
	}
	last := 13
	if children {
		last = 15
	}
	for _, text := range f[11:last] {
		ticks, err := strconv.ParseFloat(text, 64)
		if err != nil {
			t.Fatal(err)
		}
		ms += 10 * ticks
	}
	return ms
}

// machineBusy returns the total busy time of the machine's processors, for all processes.
func machineBusy(t testing.TB) time.Duration {
	t.Helper()
	raw, err := os.ReadFile("/proc/stat")
	if err != nil {
		t.Skip("SKIPPED: no processor times here: ", err)
	}
	line, _, _ := strings.Cut(string(raw), "\n")
	var ticks int64
	for i, text := range strings.Fields(line)[1:] {
		if n, err := strconv.ParseInt(text, 10, 64); err == nil && i != 3 && i != 4 && i < 7 { // without idle, iowait, steal and guest time
			ticks += n
		}
	}
	return time.Duration(ticks) * 10 * time.Millisecond
}
