package hosts

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// These flags set the size and the length of the tests that kill hosts. integration/chaos injects faults into key nodes instead.
//
//	CLAVIGER_TEST_ALL=1 go test -v ./integration/hosts -run TestHostsAreKilled -args -hosts=16 -hosts.time=1m
var (
	hosts     = flag.Int("hosts", 6, "processes that work on the store at a time")
	hostsTime = flag.Duration("hosts.time", 4*time.Second, "how long they do")
	hostsKeys = flag.Int("hosts.keys", 4, "values that they replace")
)

// hostVariable passes a hostConfig to a child process.
const hostVariable = "CLAVIGER_TEST_HOST"

// TestHostsAreKilled lets many hosts read and replace values in one encrypted store, while they are killed and restarted. Their history
// must be linearizable: no acknowledged write is lost, and no read is stale. The same must hold for several stores that share a rollback
// register.
func TestHostsAreKilled(t *testing.T) {
	testtier.Long(t)
	t.Run("one store", func(t *testing.T) { killHosts(t, false) })
	t.Run("one register", func(t *testing.T) { killHosts(t, true) })
}

func killHosts(t *testing.T, heads bool) {
	dir := t.TempDir()
	server := postgrestest.Start(t, "max_connections=300")
	o := hostConfig{World: filepath.Join(dir, "world.json"), Cluster: filepath.Join(dir, "cluster.json"), Database: server.URL(), Schema: "hosts", Machine: "first", Keys: *hostsKeys, Heads: heads}
	world, err := sim.CreateWorld(o.World)
	if err != nil {
		t.Fatal(err)
	}
	cluster, err := simcluster.Start(t.Context(), world, dir, simcluster.Slots[:1], slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer cluster.Close()
	if err := cluster.File().Create(o.Cluster); err != nil {
		t.Fatal(err)
	}
	stores, err := openStores(t.Context(), &o)
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range stores {
		defer m.Close()
	}
	h := &hostHistory{t: t}
	var running sync.WaitGroup
	end, cancel := context.WithTimeout(t.Context(), *hostsTime)
	defer cancel()
	for i := range *hosts {
		running.Go(func() { h.keepAlive(end, o, fmt.Sprintf("host-%d", i)) })
	}
	running.Wait()
	h.checkLinearizable()
}

// hostHistory collects the operations that the hosts report.
type hostHistory struct {
	t        testing.TB
	reported faulttest.History // with times from the machine's monotonic clock
	mu       sync.Mutex
	client   int
	kills    int
	unknown  int
	refused  int
}

// keepAlive runs a host until ctx ends, kills it now and then, and starts it again.
func (h *hostHistory) keepAlive(ctx context.Context, o hostConfig, machine string) {
	for ctx.Err() == nil {
		listen, gone := h.newListener()
		if err := o.runProcess(ctx, machine, time.Second/2+rand.N(*hostsTime/2), listen); err != nil {
			h.t.Error(err)
			return
		}
		gone()
	}
}

// newListener returns two callbacks for one process: listen records a line of its output, and gone records its exit. An unfinished write may
// take effect at any time after its start.
func (h *hostHistory) newListener() (listen func(pid int, line string), gone func()) {
	var begun *hostStep
	h.mu.Lock()
	h.client++
	client := h.client
	h.mu.Unlock()
	add := func(s *hostStep, end int64) {
		call := faulttest.Call{Key: fmt.Sprint(begun.Key), Value: begun.Write}
		if begun.Write != "" {
			call.Op = faulttest.Swap
		}
		h.reported.Add(porcupine.Operation{ClientId: client, Input: call, Call: begun.At, Output: faulttest.Answer{Value: s.Found, Known: !s.Unknown}, Return: end})
	}
	listen = func(_ int, line string) {
		s := new(hostStep)
		if json.Unmarshal([]byte(line), s) != nil {
			return // killed while it wrote
		}
		switch {
		case s.Begins:
			begun = s
			return
		case s.Refused != "":
			h.mu.Lock()
			h.refused++
			h.mu.Unlock()
		case s.Unknown:
			h.mu.Lock()
			h.unknown++
			h.mu.Unlock()
			add(s, math.MaxInt64)
		default:
			add(s, s.At)
		}
		begun = nil
	}
	return listen, func() {
		h.mu.Lock()
		h.kills++
		h.mu.Unlock()
		if begun != nil && begun.Write != "" {
			add(&hostStep{Unknown: true}, math.MaxInt64)
		}
	}
}

func (h *hostHistory) checkLinearizable() {
	h.t.Helper()
	acknowledged, ops := 0, h.reported.Operations()
	for _, o := range ops {
		if o.Output.(faulttest.Answer).Known {
			acknowledged++
		}
	}
	h.t.Logf("%d hosts, killed %d times: %d operations, %d of unknown outcome, %d refused", *hosts, h.kills, acknowledged, len(ops)-acknowledged, h.refused)
	if acknowledged < 20 || h.kills < *hosts {
		h.t.Errorf("too little activity: want at least 20 acknowledged operations, and as many kills as hosts")
	}
	if err := faulttest.CheckRegisters(ops); err != nil {
		h.t.Errorf("VIOLATION: the history is not linearizable: %v", err)
		return
	}
	h.t.Log("violations: 0")
}
