package hosts

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/benchtest"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/kds/client"
)

// BenchmarkRegisters compares stores that share one rollback register, as the projects of function hosts do, with stores that have one
// each. Every store alternates between a read and a commit, like a call that writes. The two variants take turns on the same host
// processes, database and three key nodes.
//
//	go test ./integration/hosts -run '^$' -bench Registers -benchtime 5x -v
//
// The metrics are ratios of the shared variant to the other: cpu-of-own for the total processor time of a commit, and time-of-own for its
// median latency.
func BenchmarkRegisters(b *testing.B) {
	dir := b.TempDir()
	server := postgrestest.Start(b, "max_connections=300")
	o := hostConfig{World: filepath.Join(dir, "world.json"), Cluster: filepath.Join(dir, "cluster.json"), Database: server.URL()}
	world, err := sim.CreateWorld(o.World)
	if err != nil {
		b.Fatal(err)
	}
	cluster, err := simcluster.Start(b.Context(), world, dir, simcluster.Slots, slog.New(slog.DiscardHandler))
	if err != nil {
		b.Fatal(err)
	}
	defer cluster.Close()
	if err := cluster.File().Create(o.Cluster); err != nil {
		b.Fatal(err)
	}
	for n, size := range []struct{ hosts, stores int }{{1, 1}, {1, 100}, {4, 25}} {
		b.Run(fmt.Sprintf("hosts=%d/stores=%d", size.hosts, size.hosts*size.stores), func(b *testing.B) {
			o := o
			o.Schema, o.Stores = fmt.Sprintf("bench_%d_%d", n, b.N), size.stores
			var hosts []*writingHost
			for i := range size.hosts {
				o.Machine = fmt.Sprintf("host-%d-%d-%d", n, b.N, i)
				hosts = append(hosts, startWriting(b, o))
			}
			// Measure the idle cost, to subtract it from both variants.
			idle := costOf(b, server, hosts, func() { time.Sleep(writingTime) })
			var cost, took [2][]float64
			var commits, swaps [2]int64
			for b.Loop() {
				for side, name := range []string{"own", "shared"} {
					var all writeReport
					used := costOf(b, server, hosts, func() { all = writeOnAllHosts(b, hosts, name) })
					cost[side] = append(cost[side], (used-idle).Seconds()/float64(all.Commits))
					took[side] = append(took[side], all.Median)
					commits[side], swaps[side] = commits[side]+all.Commits, swaps[side]+all.Swaps
				}
			}
			for side, name := range []string{"own", "shared"} {
				b.ReportMetric(float64(swaps[side])/float64(commits[side]), name+"-swaps/commit")
				b.Logf("%-6s %6d commits, %.3f ms of processor time each, %.1f ms from look to end", name, commits[side], 1000*benchtest.Median(cost[side]), 1000*benchtest.Median(took[side]))
			}
			b.ReportMetric(benchtest.Median(cost[1])/benchtest.Median(cost[0]), "cpu-of-own")
			b.ReportMetric(benchtest.Median(took[1])/benchtest.Median(took[0]), "time-of-own")
			b.ReportMetric(0, "ns/op")
		})
	}
}

const writingTime = 2 * time.Second

// writeReport is a host's report about one period of writing.
type writeReport struct {
	Commits, Swaps int64
	Median         float64 // seconds
}

// writingHost is a child process that runs writeStores.
type writingHost struct {
	*processtest.Process
	input  io.Writer
	output chan string
}

func startWriting(b *testing.B, o hostConfig) *writingHost {
	b.Helper()
	raw, err := json.Marshal(o)
	if err != nil {
		b.Fatal(err)
	}
	h := &writingHost{Process: &processtest.Process{Cmd: exec.Command(os.Args[0])}, output: make(chan string, 1)}
	h.Cmd.Env, h.Cmd.Stderr = append(os.Environ(), hostVariable+"="+string(raw)), os.Stderr
	h.OnLine, h.OnExit = func(line string) { h.output <- line }, func(error) { close(h.output) }
	if h.input, err = h.Cmd.StdinPipe(); err == nil {
		err = h.Start()
	}
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(h.Kill)
	if line := <-h.output; line != "ready" {
		b.Fatalf("the host printed %q, want ready", line)
	}
	return h
}

// writeOnAllHosts makes all hosts write for writingTime to the stores of one variant, "own" or "shared", and combines their reports.
func writeOnAllHosts(b *testing.B, hosts []*writingHost, side string) (all writeReport) {
	b.Helper()
	for _, h := range hosts {
		if _, err := fmt.Fprintln(h.input, side); err != nil {
			b.Fatal(err)
		}
	}
	for _, h := range hosts {
		var one writeReport
		if err := json.Unmarshal([]byte(<-h.output), &one); err != nil || one.Commits == 0 {
			b.Fatalf("a host has written %+v, %v", one, err)
		}
		all.Commits += one.Commits
		all.Swaps += one.Swaps
		all.Median = max(all.Median, one.Median)
	}
	return all
}

// costOf returns the processor time that the hosts, the database and this process use while do runs. The key nodes run in this process.
func costOf(b *testing.B, server *postgrestest.Server, hosts []*writingHost, do func()) time.Duration {
	b.Helper()
	all := func() (sum time.Duration) {
		pids := append(databasePIDs(b, server), os.Getpid())
		for _, h := range hosts {
			pids = append(pids, h.Cmd.Process.Pid)
		}
		for _, pid := range pids {
			sum += benchtest.CPUTime(b, pid)
		}
		return sum
	}
	before := all()
	do()
	return all() - before
}

// databasePIDs returns the ids of the database's processes.
func databasePIDs(b *testing.B, server *postgrestest.Server) (pids []int) {
	b.Helper()
	raw, err := os.ReadFile(filepath.Join(server.Dir, "data", "postmaster.pid"))
	if err != nil {
		b.Fatal(err)
	}
	first, _, _ := strings.Cut(string(raw), "\n")
	parent, err := strconv.Atoi(first)
	if err != nil {
		b.Fatal(err)
	}
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", parent, parent))
	if err != nil {
		b.Skip("SKIPPED: no processor times here: ", err)
	}
	for _, text := range strings.Fields(string(children)) {
		pid, err := strconv.Atoi(text)
		if err != nil {
			b.Fatal(err)
		}
		pids = append(pids, pid)
	}
	return append(pids, parent)
}

// swapCounter is a register that counts how often it is asked for a swap.
type swapCounter struct {
	persist.RemovableRegister
	swaps *atomic.Int64
}

func (c swapCounter) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	c.swaps.Add(1)
	return c.RemovableRegister.Swap(ctx, version, digest)
}

// writeStores is the main function of the benchmark's child processes. It opens the stores of both variants. For each input line, "own" or
// "shared", it writes to those stores and prints a report.
func writeStores(ctx context.Context, o *hostConfig) error {
	world, err := sim.OpenWorld(o.World)
	if err != nil {
		return err
	}
	machine, err := world.Machine(o.Machine)
	if err != nil {
		return err
	}
	app := sim.App("ledger")
	tee, err := machine.Launch(app)
	if err != nil {
		return err
	}
	file, err := clusterfile.Read(o.Cluster)
	if err != nil {
		return err
	}
	c, err := client.New(client.Config{
		ClusterID: file.ClusterID, Endpoints: file.Endpoints, Root: world.Root(), Attest: ratls.Attester(tee.Quote, world.Collateral),
	})
	if err != nil {
		return err
	}
	table, err := postgres.Open(ctx, postgres.Config{URL: o.Database, Schema: o.Schema})
	if err != nil {
		return err
	}
	key, err := secret.New(make([]byte, 32))
	if err != nil {
		return err
	}
	var swaps atomic.Int64
	register := func(name string) persist.Register {
		r, rerr := c.Register(app.Constraint(), o.Schema+"/"+name)
		err = errors.Join(err, rerr)
		return swapCounter{r, &swaps}
	}
	cache := persist.NewCache(persist.DefaultCache)
	open := func(name string, r persist.Register) *persist.Map {
		m, oerr := persist.OpenOrCreate(ctx, persist.Options{Table: table, Name: name, Key: key, Register: r, Cache: cache})
		err = errors.Join(err, oerr)
		return m
	}
	common := open("common", register("common"))
	if err != nil {
		return err
	}
	heads, err := persist.NewHeads(common, "", func() bool { return true })
	if err != nil {
		return err
	}
	stores := map[string][]*persist.Map{}
	for i := range o.Stores {
		own, shared := fmt.Sprintf("own-%s-%d", o.Machine, i), fmt.Sprintf("shared-%s-%d", o.Machine, i)
		stores["own"] = append(stores["own"], open(own, register(own)))
		stores["shared"] = append(stores["shared"], open(shared, heads.Register(shared, register(shared), nil)))
	}
	if err != nil {
		return err
	}
	for _, all := range stores { // warm up, to exclude one-time work such as joining the shared register
		if _, err := writeFor(ctx, all, 0); err != nil {
			return err
		}
	}
	fmt.Println("ready")
	for orders := bufio.NewScanner(os.Stdin); orders.Scan(); {
		swaps.Store(0)
		w, err := writeFor(ctx, stores[orders.Text()], writingTime)
		if err != nil {
			return err
		}
		w.Swaps = swaps.Load()
		if err := json.NewEncoder(os.Stdout).Encode(w); err != nil {
			return err
		}
	}
	return nil
}

// writeFor reads and updates all stores concurrently for the given time, and at least once.
func writeFor(ctx context.Context, stores []*persist.Map, last time.Duration) (w writeReport, err error) {
	var mu sync.Mutex // guards times and err
	var times []float64
	var all sync.WaitGroup
	until := time.Now().Add(last)
	for _, m := range stores {
		all.Go(func() {
			for n, busy := 0, true; busy; n++ {
				start := time.Now()
				_, werr := replaceValue(ctx, m, 0, "")
				if werr == nil {
					_, werr = replaceValue(ctx, m, 0, strconv.Itoa(n))
				}
				mu.Lock()
				times, err = append(times, time.Since(start).Seconds()), errors.Join(err, werr)
				mu.Unlock()
				busy = werr == nil && time.Now().Before(until)
			}
		})
	}
	all.Wait()
	return writeReport{Commits: int64(len(times)), Median: benchtest.Median(times)}, err
}
