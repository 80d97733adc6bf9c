package hosts

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	fnclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/client"
)

// This file has TestFunctionHostsAreKilled, and three fixtures that other tests share: balancer, functionSite and callRecorder. doc.go has
// an overview.

// callsLedger is the project that most tests deploy. add counts how often each caller's numbered call has run, and returns that caller's
// previous number. times returns the count.
const callsLedger = `
export async function add(caller, number) {
	const last = await kv.get('last/' + caller, 'json') ?? 0;
	await kv.put('last/' + caller, JSON.stringify(number));
	await kv.increment('times/' + caller + '/' + number);
	return last;
}
export async function times(caller, number) { return await kv.get('times/' + caller + '/' + number, 'json') ?? 0; }
export async function tick() { await kv.increment('ticks'); }
export async function nothing() {}
export async function ticks() { return await kv.get('ticks', 'json') ?? 0; }
`

// balancer is an http.RoundTripper that acts as a load balancer. It sends each request to a random host, and retries if it cannot connect.
type balancer struct {
	mu    sync.Mutex
	hosts map[string]string // URLs by machine
	pids  map[string]int
	kills atomic.Int64
	least int // a host is killed only while more than this many serve
}

// functionSite is a cluster of one node, a database with a standby, and function hosts.
type functionSite struct {
	*balancer
	database failoverDatabase
	server   *postgrestest.Server // set only if the database has no standby
	world    *sim.World
	cluster  *simcluster.Cluster
	config   hostConfig // of its hosts
	end      func()
}

// startFunctionSite starts a site, and waits for its hosts. If kill is true, hosts are killed and restarted at random, and the database can
// fail over.
func startFunctionSite(t testing.TB, hosts int, kill bool) *functionSite {
	t.Helper()
	dir := t.TempDir()
	s := &functionSite{balancer: &balancer{hosts: map[string]string{}, pids: map[string]int{}}}
	if kill {
		s.database = startFailoverDatabase(t)
	} else {
		s.server = postgrestest.Start(t, "max_connections=500")
		s.database.url = s.server.URL() + "&pool_max_conns=4"
	}
	o := hostConfig{Functions: true, World: filepath.Join(dir, "world.json"), Cluster: filepath.Join(dir, "cluster.json"), Database: s.database.url, Schema: "functions"}
	var err error
	if s.world, err = sim.CreateWorld(o.World); err != nil {
		t.Fatal(err)
	}
	if s.cluster, err = simcluster.Start(t.Context(), s.world, dir, simcluster.Slots[:1], slog.New(slog.DiscardHandler)); err != nil {
		t.Fatal(err)
	}
	if err := s.cluster.File().Create(o.Cluster); err != nil {
		t.Fatal(err)
	}
	s.config = o
	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	s.end = sync.OnceFunc(func() {
		cancel()
		running.Wait()
		s.cluster.Close()
	})
	t.Cleanup(s.end)
	if kill {
		s.least = hosts - max(1, hosts/4)
	}
	for i := range hosts {
		running.Go(func() {
			o := o
			o.Clock = wrongClock(i)
			s.keepAlive(ctx, t, o, fmt.Sprintf("host-%d", i), kill)
		})
	}
	for s.countHosts() < hosts {
		time.Sleep(10 * time.Millisecond)
	}
	return s
}

// wrongClock returns the clock error of a host. Every fourth host is off by a minute, alternately ahead and behind.
func wrongClock(host int) time.Duration {
	if host%4 != 3 {
		return 0
	}
	return time.Minute * time.Duration(1-2*(host/4%2))
}

// wrongClocks returns how many of the hosts have a wrong clock.
func wrongClocks(hosts int) (n int) {
	for i := range hosts {
		if wrongClock(i) != 0 {
			n++
		}
	}
	return n
}

// setHost sets the URL of a machine's host. An empty URL removes the host.
func (b *balancer) setHost(machine, at string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if at == "" {
		delete(b.hosts, machine)
	} else {
		b.hosts[machine] = at
	}
}

func (b *balancer) RoundTrip(r *http.Request) (*http.Response, error) {
	for {
		resp, err := b.sendOnce(r)
		if e, ok := errors.AsType[*net.OpError](err); !ok || e.Op != "dial" || r.Context().Err() != nil {
			return resp, err
		}
		if r.Body, err = r.GetBody(); err != nil { // no host has received the request, so a retry is safe
			return nil, err
		}
	}
}

var errNoHost = errors.New("no host")

func (b *balancer) sendOnce(r *http.Request) (*http.Response, error) {
	b.mu.Lock()
	var all []string
	for _, at := range b.hosts {
		all = append(all, at)
	}
	b.mu.Unlock()
	if len(all) == 0 {
		return nil, errNoHost
	}
	at, err := url.Parse(all[rand.N(len(all))])
	if err != nil {
		return nil, err
	}
	r = r.Clone(r.Context())
	r.URL.Host = at.Host
	return toHosts.RoundTrip(r)
}

// toHosts keeps a connection for each caller, as real balancers do.
var toHosts = &http.Transport{MaxIdleConnsPerHost: 100, IdleConnTimeout: 90 * time.Second}

// TestFunctionHostsAreKilled changes data through a load balancer, while function hosts are killed and restarted and the database fails
// over. An acknowledged call must run exactly once, and any other at most once. One caller's acknowledged calls must run in order. Every
// fourth host has a wrong clock, which must not make a schedule run more often.
func TestFunctionHostsAreKilled(t *testing.T) {
	testtier.Long(t)
	site := startFunctionSite(t, *hosts, true)
	_, owner, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	target := site.projectTarget(t, owner, "ledger")
	caller := func() *fnclient.Client {
		return &fnclient.Client{Endpoint: "http://site", HTTP: &http.Client{Transport: site.balancer, Timeout: time.Minute}, Target: target}
	}
	begin := time.Now()
	retryUntilSuccess(t, func() error {
		settings := fnclient.Settings{Schedules: []fnclient.Schedule{{Cron: "* * * * *", Function: "tick"}}}
		_, err := caller().DeployWith(t.Context(), owner, "ledger", []byte(callsLedger), 1, settings)
		if errors.Is(err, fnclient.ErrStaleSequence) { // the host was killed after it had deployed
			return nil
		}
		return err
	})
	var calls callRecorder
	var calling sync.WaitGroup
	during, end := context.WithCancel(t.Context())
	defer calling.Wait()
	defer end()
	for i := range 2 * *hosts {
		calling.Go(func() { calls.keepCalling(during, t, caller(), fmt.Sprintf("caller-%d", i)) })
	}
	time.Sleep(*hostsTime / 2)
	failovers := site.database.failOver(newProgressWaiter(t, calls.countAnswered, 2**hosts))
	time.Sleep(*hostsTime / 2)
	end()
	calling.Wait()
	kills := site.kills.Load()
	calls.checkOutcomes(t, caller())
	calls.checkSchedule(t, caller(), begin)
	t.Logf("%d hosts, %d with a clock that is a minute off, killed %d times, %s: outcomes %v, the longest wait %v; violations: %d\n    %s",
		*hosts, wrongClocks(*hosts), kills, failovers, calls.outcomes, calls.longest.Round(time.Millisecond), calls.violations, calls.formatErrors())
	if strings.Contains(calls.formatErrors(), string(fnclient.CodeStorageRolledBack)) {
		t.Error("callers got a rollback error, although the failover lost no data")
	}
	if calls.done < 20 {
		t.Error("too little activity: want at least 20 successful calls")
	}
}

// retryUntilSuccess repeats do until it succeeds, and fails the test after harness.Timeout.
func retryUntilSuccess(t testing.TB, do func() error) {
	t.Helper()
	limit := time.Now().Add(harness.Timeout)
	for err := do(); err != nil; err = do() {
		if time.Now().After(limit) {
			t.Fatalf("still failing at the timeout: %v", err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (b *balancer) countHosts() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.hosts)
}

func (s *functionSite) projectTarget(t testing.TB, owner ed25519.PrivateKey, project string) fnclient.Target {
	t.Helper()
	c, err := client.New(client.Config{ClusterID: s.cluster.File().ClusterID, Endpoints: s.cluster.File().Endpoints, Root: s.world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	key, err := c.PublicKey(t.Context(), fnclient.KeyRequest(sim.App(functionsImage).Constraint()))
	if err != nil {
		t.Fatal(err)
	}
	id, err := fnclient.ProjectIDOf(owner.Public().(ed25519.PublicKey), project)
	if err != nil {
		t.Fatal(err)
	}
	return fnclient.Target{RuntimeKey: key.PublicKey, Runtime: key.Constraint, Project: id, Code: fnclient.HashCode([]byte(callsLedger))}
}

// keepAlive runs a host until ctx ends, and restarts it when it exits. With killRandomly, it also kills the host at random times.
func (b *balancer) keepAlive(ctx context.Context, t testing.TB, o hostConfig, machine string, killRandomly bool) {
	for ctx.Err() == nil {
		alive, kill := context.WithCancel(ctx)
		err := o.runProcess(alive, machine, 0, func(pid int, at string) {
			b.setHost(machine, at)
			b.mu.Lock()
			b.pids[machine] = pid
			b.mu.Unlock()
			if killRandomly { // the timer starts only now, because a busy machine starts hosts slowly
				time.AfterFunc(*hostsTime/4+rand.N(*hostsTime/2), func() { b.killWhenRedundant(alive, machine, kill) })
			}
		})
		kill()
		b.setHost(machine, "")
		if _, ended := errors.AsType[*exec.ExitError](err); ended {
			t.Log(err)
			time.Sleep(time.Second) // as systemd waits
		} else if err != nil {
			t.Error(err)
			return
		}
		if ctx.Err() == nil {
			b.kills.Add(1)
		}
	}
}

// killWhenRedundant kills a host as soon as enough other hosts serve. It gives up when ctx ends.
func (b *balancer) killWhenRedundant(ctx context.Context, machine string, kill func()) {
	for ctx.Err() == nil {
		b.mu.Lock()
		redundant := len(b.hosts) > b.least
		if redundant {
			delete(b.hosts, machine)
		}
		b.mu.Unlock()
		if redundant {
			kill()
			return
		}
		select {
		case <-ctx.Done():
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// callRecorder makes numbered calls to callsLedger, and records the outcomes that the callers see.
type callRecorder struct {
	mu                       sync.Mutex
	calls                    map[string][]outcome
	timings                  map[string][]callTiming // for each caller, in order
	done, failed, violations int
	longest                  time.Duration
	errors                   map[string]int
	outcomes                 map[fnclient.Outcome]int
}

// callTiming says when a call ran, and with which error it ended.
type callTiming struct {
	begin, end time.Time
	err        error
}

// outcome is what a client knows about one call or message. If neither flag is set, the outcome is unknown.
type outcome struct {
	number int
	done   bool // it was acknowledged
	never  bool // it was refused
}

// isContradictedBy reports whether it is a violation that the call ran this many times.
func (o outcome) isContradictedBy(times int) bool {
	return times > 1 || (o.done && times != 1) || (o.never && times != 0)
}

// keepCalling calls add with increasing numbers until ctx ends. Each response names the call that ran before it. That must be the last
// acknowledged call, or one with an unknown outcome. Such a call may run late, but only one response may name it.
func (a *callRecorder) keepCalling(ctx context.Context, t *testing.T, c *fnclient.Client, caller string) {
	unknown := map[int]bool{}
	for n, last := 1, 0; ctx.Err() == nil; n++ {
		args, _ := json.Marshal([]any{caller, n})
		begin := time.Now()
		r, err := c.Call(t.Context(), "add", args)
		took := time.Since(begin)
		a.mu.Lock()
		reported := fnclient.OutcomeOf(err)
		// These hosts are honest, so even their unauthenticated refusals must be true.
		refused := err != nil && !errors.Is(err, fnclient.ErrUnknown)
		o := outcome{number: n, done: reported == fnclient.OutcomeHappened, never: reported == fnclient.OutcomeNotHappened || refused}
		if a.calls == nil {
			a.calls = map[string][]outcome{}
			a.timings = map[string][]callTiming{}
			a.errors = map[string]int{}
			a.outcomes = map[fnclient.Outcome]int{}
		}
		a.outcomes[reported]++
		a.calls[caller] = append(a.calls[caller], o)
		a.timings[caller] = append(a.timings[caller], callTiming{begin: begin, end: begin.Add(took), err: err})
		a.longest = max(a.longest, took)
		if err == nil {
			a.done++
			before := 0
			if json.Unmarshal(r.Value, &before) != nil || (before != last && !unknown[before]) {
				a.violations++
				t.Errorf("VIOLATION: %s has added %d after %s; %d was acknowledged, and these are unknown: %v", caller, n, r.Value, last, unknown)
			} else if before < last {
				t.Logf("call %d of %s had an unknown outcome, and ran after %d", before, caller, last)
			}
			delete(unknown, before)
			last = n
		} else {
			if !o.never {
				unknown[n] = true
			}
			a.failed++
			a.errors[normalizeMessage(errorMessage(err))]++
		}
		a.mu.Unlock()
		if errors.Is(err, fnclient.ErrBusy) {
			time.Sleep(busyPause)
		}
	}
}

// busyPause is how long a caller waits after ErrBusy.
const busyPause = 500 * time.Millisecond

// countAnswered is how many calls have succeeded.
func (a *callRecorder) countAnswered() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.done
}

// formatErrors lists the callers' errors with their counts.
func (a *callRecorder) formatErrors() string {
	var lines []string
	for text, n := range a.errors {
		lines = append(lines, fmt.Sprintf("%d × %s", n, text))
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n    ")
}

// checkOutcomes reads how often each call has run, and compares that with the outcome that its caller saw.
func (a *callRecorder) checkOutcomes(t *testing.T, c *fnclient.Client) {
	t.Helper()
	for caller, calls := range a.calls {
		for _, o := range calls {
			args, _ := json.Marshal([]any{caller, o.number})
			var times int
			retryUntilSuccess(t, func() error {
				r, err := c.Call(t.Context(), "times", args)
				if err != nil {
					return err
				}
				return json.Unmarshal(r.Value, &times)
			})
			if o.isContradictedBy(times) {
				a.violations++
				t.Errorf("VIOLATION: call %d of %s, %+v, has happened %d times", o.number, caller, o, times)
			}
		}
	}
}

// checkSchedule checks that an every-minute schedule has run at most once for each minute that has begun on any host's clock. With sixteen
// hosts or more, it also waits for the first run. That can take minutes, because killed hosts own the schedule for part of the time, and a
// clock may be ahead.
func (a *callRecorder) checkSchedule(t *testing.T, c *fnclient.Client, deployed time.Time) {
	t.Helper()
	const manyHosts, firstRun = 16, 5 * time.Minute
	var runs int64
	for ; ; time.Sleep(time.Second) {
		retryUntilSuccess(t, func() error {
			r, err := c.Call(t.Context(), "ticks", []byte("[]"))
			if err != nil {
				return err
			}
			return json.Unmarshal(r.Value, &runs)
		})
		if runs > 0 || *hosts < manyHosts {
			break
		}
		if time.Since(deployed) > *hostsTime+firstRun {
			t.Errorf("the schedule has not run in %v", time.Since(deployed).Round(time.Second))
			break
		}
	}
	var behind, ahead time.Duration
	for i := range *hosts {
		behind, ahead = min(behind, wrongClock(i)), max(ahead, wrongClock(i))
	}
	minutes := time.Now().Add(ahead).Unix()/60 - deployed.Add(behind).Unix()/60
	t.Logf("the schedule has run %d times, and %d minutes have begun on the clocks of the hosts", runs, minutes)
	if runs > minutes {
		a.violations++
		t.Error("VIOLATION: the schedule has run twice for one minute")
	}
}
