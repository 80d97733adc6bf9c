package functions

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// lostReplyRegister is a rollback register that, while on is set, applies a Swap but lets the caller time out.
type lostReplyRegister struct {
	persist.Register
	on *atomic.Bool
}

func (d lostReplyRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	err := d.Register.Swap(ctx, version, digest)
	if d.on.Load() {
		<-ctx.Done()
		return ctx.Err()
	}
	return err
}

// The cluster applies a call's register update, but its response is lost. The change is stored, so the caller must get an unknown outcome. A
// refusal would make it repeat the call.
func TestUnconfirmedCallsAreUnknown(t *testing.T) {
	for _, shared := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var on atomic.Bool
			s := newSite(t, 1, func(c *Config) {
				registers := c.Registers
				c.Registers = func(id client.ProjectID) persist.Register { return lostReplyRegister{registers(id), &on} }
				if !shared {
					c.Table, c.Address = nil, ""
				}
			})
			c := s.client("p", "v1")
			if _, err := c.Deploy(t.Context(), s.owner, "p", []byte("v1"), 1); err != nil {
				t.Fatal(err)
			}
			on.Store(true)
			_, err := c.Call(t.Context(), "add", args("count"))
			on.Store(false)
			if !errors.Is(err, client.ErrUnknown) || errors.Is(err, client.ErrRefused) {
				t.Errorf("shared table: %v; call with an unconfirmed commit: %v, want ErrUnknown and no refusal", shared, err)
			}
			if got := mustCall(t, c, "get", "count"); got != `"x"` {
				t.Errorf(`shared table: %v; counter = %s, want "x"`, shared, got)
			}
		})
	}
}

// forkingRegister is a rollback register that applies a Swap, runs the hook once, and then reports a conflict.
type forkingRegister struct {
	persist.Register
	on *func()
}

func (f forkingRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	err := f.Register.Swap(ctx, version, digest)
	if others := *f.on; others != nil && err == nil {
		*f.on = nil
		others()
		return persist.ErrConflict
	}
	return err
}

// The untrusted host copies the files during a call's commit, and lets another runtime continue on the copy. The call has taken
// effect there, so the first runtime must report an unknown outcome.
func TestForkedCallsAreUnknown(t *testing.T) {
	t.Parallel()
	var others func()
	files := persisttest.NewFiles()
	w := newSite(t, 1, func(c *Config) {
		registers := c.Registers
		c.Files, c.Table, c.Address = files, nil, ""
		c.Registers = func(id client.ProjectID) persist.Register { return forkingRegister{registers(id), &others} }
	}).testHost
	w.deploy("p", "v1", 1)
	var other *client.Client
	others = func() {
		cfg := w.cfg
		cfg.Files = files.Clone()
		next := &testHost{t: t, cfg: cfg, runner: w.runner, owner: w.owner, target: w.target}
		next.startHost()
		other = next.client("p", "v1")
		mustCall(t, other, "put", "k", "v")
	}
	if _, err := w.client("p", "v1").Call(t.Context(), "add", args("count")); !errors.Is(err, client.ErrUnknown) || errors.Is(err, client.ErrRefused) {
		t.Errorf("forked call: %v, want ErrUnknown and no refusal", err)
	}
	if got := mustCall(t, other, "get", "count"); got != `"x"` {
		t.Errorf(`counter on the copy = %s, want "x"`, got)
	}
}

// A stored asynchronous call runs, even if its host never learnt that the commit succeeded.
func TestAcceptedCallRunsAfterAnUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, registers := newCountedSite(t, 2)
		c := s.deployNext("p", "v1", client.Settings{})
		for range 2 {
			mustCall(t, c, "add", "count")
		}
		synctest.Wait()
		registers.swapDelay.Store(int64(16 * time.Second)) // the cluster has no leader for a while
		id, err := c.Start(t.Context(), "add", args("count"))
		registers.swapDelay.Store(0)
		if !errors.Is(err, client.ErrUnknown) {
			t.Fatalf("Start during a slow swap: %v, want ErrUnknown", err)
		}
		time.Sleep(time.Hour)
		if _, err := c.Result(t.Context(), id); errors.Is(err, client.ErrPending) {
			t.Errorf("Result an hour later: %v, want the call to have ended", err)
		}
	})
}

// After an unknown outcome of Start, callers ask Result. Result must not say that the call was never accepted, because a late
// delivery still runs it.
func TestCallReportedAsNeverAcceptedIsNotAcceptedLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		c := s.deployNext("p", "v1", client.Settings{})
		var held *http.Request
		c.HTTP = &http.Client{Transport: transportFunc(func(r *http.Request) (*http.Response, error) {
			if r.Method != http.MethodPost || held != nil {
				return s.RoundTrip(r)
			}
			held = r.Clone(t.Context())
			held.Body, _ = r.GetBody()
			return nil, errors.New("the load balancer has given up")
		})}
		id, err := c.Start(t.Context(), "add", args("paid"))
		if !errors.Is(err, client.ErrUnknown) {
			t.Fatalf("withheld Start: %v, want ErrUnknown", err)
		}
		_, told := c.Result(t.Context(), id)
		if !errors.Is(told, client.ErrUnknown) {
			t.Fatalf("Result of the withheld call: %v, want ErrUnknown", told)
		}
		if _, err := s.RoundTrip(held); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if got := mustCall(t, c, "get", "paid"); got != `"x"` {
			t.Errorf(`data after the late delivery = %s, want "x" from one run`, got)
		}
	})
}

var badDays = flag.Int("bad-days", 6, "seeds of TestOutcomesUnderRandomFaults")

// recordedCall records a call, and everything that its caller learnt.
type recordedCall struct {
	name, function string
	outcome        client.Outcome
	err            error
	job            client.Invocation // set for an asynchronous call
	saw            []string          // ledgers in the result, the exception and the logs
	after          []string          // calls that were confirmed before this one began
}

// chaosRun is one run of fault injection: a site whose machines fail, behind a hostile load balancer.
type chaosRun struct {
	*ledgerSite
	mu       sync.Mutex
	random   *rand.Rand
	kept     []func(*machine) // each delivers a request once more
	told     []*recordedCall
	happened []string
}

func (d *chaosRun) randomBelow(n int) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.random.IntN(n)
}

func (d *chaosRun) anyMachine() *machine {
	live := slices.DeleteFunc(d.listMachines(), func(m *machine) bool { return m.fault.Load() == dead })
	return live[d.randomBelow(len(live))]
}

// deliverUnreliably acts as the load balancer. It records each POST for a later replay, drops some, duplicates some, and forges refusals.
func (d *chaosRun) deliverUnreliably(r *http.Request) (*http.Response, error) {
	if r.Method == http.MethodGet {
		return d.anyMachine().deliverRequest(r)
	}
	deliver := func(ctx context.Context, m *machine) (*http.Response, error) {
		again := r.Clone(ctx)
		again.Body, _ = r.GetBody()
		return m.deliverRequest(again)
	}
	d.mu.Lock()
	d.kept = append(d.kept, func(m *machine) { _, _ = deliver(d.t.Context(), m) })
	d.mu.Unlock()
	switch d.randomBelow(25) {
	case 0: // drop the request
		return nil, errNoAnswer
	case 1: // deliver it, but forge a refusal
		_, _ = deliver(r.Context(), d.anyMachine())
		w := httptest.NewRecorder()
		httpserver.Refuse(w, http.StatusServiceUnavailable, client.CodeBusy, "nothing has happened")
		return w.Result(), nil
	case 2: // deliver it twice
		_, _ = deliver(r.Context(), d.anyMachine())
	}
	return deliver(r.Context(), d.anyMachine())
}

// breakMachines injects one random fault after another until ctx ends. With each fault, it also sets a random machine's clock up to 60 hours
// ahead or behind. It adds a new machine for each one that dies.
func (d *chaosRun) breakMachines(ctx context.Context) {
	for ctx.Err() == nil {
		m, fault := d.anyMachine(), int32(d.randomBelow(machineFaults))
		if owners := d.findServingMachines(d.newClient("p", nil)); len(owners) > 0 && d.randomBelow(2) == 0 {
			m = owners[d.randomBelow(len(owners))]
		}
		if fault == dead && d.addMachine() != nil {
			continue
		}
		d.anyMachine().clock.Store(int64(time.Duration(d.randomBelow(5)-2) * 30 * time.Hour))
		broken := []*machine{m}
		if fault >= noDatabase && d.randomBelow(2) == 0 { // the database or the cluster fails for all
			broken = d.listMachines()
		}
		for _, m := range broken {
			m.fault.CompareAndSwap(healthy, fault)
		}
		time.Sleep(time.Duration(1<<d.randomBelow(8+6*(d.randomBelow(5)/4))) * time.Millisecond) // one fault in five may last for seconds
		for _, m := range broken {
			if fault != dead {
				m.fault.CompareAndSwap(fault, healthy)
			}
		}
		time.Sleep(time.Duration(d.randomBelow(60)) * time.Millisecond)
	}
}

// callOnce calls a randomly chosen function, and records what the caller learnt.
func (d *chaosRun) callOnce(ctx context.Context, c *client.Client, name string) {
	functions := []string{"add", "add", "add", "add", "read", "pay", "pay", "throw", "payAndThrow", "slow", "endless", "start"}
	r := &recordedCall{name: name, function: functions[d.randomBelow(len(functions))]}
	d.mu.Lock()
	r.after = slices.Clip(d.happened)
	d.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var res client.Result
	if r.function == "start" {
		r.job, r.err = c.Start(ctx, "add", args(name))
	} else if res, r.err = c.Call(ctx, r.function, args(name)); r.err == nil {
		r.saw = []string{strings.Trim(string(res.Value), `"`)}
	}
	if thrown, ok := errors.AsType[*client.CallError](r.err); ok {
		res.Logs = thrown.Logs
		if thrown.Code == client.CodeScript {
			r.saw = []string{thrown.Message}
		}
	}
	for _, line := range res.Logs {
		r.saw = append(r.saw, line.Text)
	}
	if errors.Is(r.err, client.ErrBusy) {
		time.Sleep(time.Second)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	r.outcome, d.told = client.OutcomeOf(r.err), append(d.told, r)
	if r.err == nil && r.function != "read" && r.function != "start" {
		d.happened = append(d.happened, name)
	}
}

// endedAsRefused reports whether an asynchronous call ran and then failed for good. A full database causes that, as does any fault
// that lasts a day. Its result may since have expired through a clock jump.
func (d *chaosRun) endedAsRefused(r *recordedCall) bool {
	if _, ran := d.runner.ran.Load(r.name); !ran || r.function != "start" {
		return false
	}
	_, err := d.newClient("p", d.newBalancer()).Result(d.t.Context(), r.job)
	refused, ok := errors.AsType[*client.CallError](err)
	return ok && refused.Code != client.CodePending
}

// checkOutcomes compares what each caller was told with the ledger, and with the requests that other servers have got.
func (d *chaosRun) checkOutcomes(t *testing.T, ledger []string) {
	whole := strings.Join(ledger, " ") + " "
	for _, r := range d.told {
		stored := len(slices.DeleteFunc(slices.Clone(ledger), func(name string) bool { return name != r.name }))
		fetched := d.runner.fetches[r.name]
		throws := strings.Contains(strings.ToLower(r.function), "throw") || r.function == "endless"
		// A call takes effect at most once, stores nothing if it fails, and has the effect that its reported outcome promises.
		switch {
		case stored > 1 || len(fetched) > 1, throws && stored > 0,
			r.outcome == client.OutcomeHappened && r.function != "read" && stored != 1 && !d.endedAsRefused(r),
			r.outcome == client.OutcomeNotHappened && stored+len(fetched) > 0:
			t.Errorf("%s of %s was told %s (%v). It was stored %d times, and has fetched %d times", r.function, r.name, r.outcome, r.err, stored, len(fetched))
		}
		// Every state that a call revealed must be a prefix of the final ledger, and must include all calls confirmed before it began.
		for _, saw := range append(r.saw, fetched...) {
			if !strings.HasPrefix(whole, saw) {
				t.Errorf("%s of %s saw a state that was never committed (%v)", r.function, r.name, r.err)
			}
			if i := slices.IndexFunc(r.after, func(name string) bool { return !strings.Contains(" "+saw, " "+name+" ") }); i >= 0 {
				t.Errorf("%s of %s has shown a state without %s, which had happened before (%v)", r.function, r.name, r.after[i], r.err)
			}
		}
	}
}

// TestOutcomesUnderRandomFaults checks each answer against what has really happened. Machines die, freeze and are cut off in the middle of commits, the
// database and the cluster fail, clocks jump, and the machines' host withholds and repeats requests. In the end it delivers all of them again.
func TestOutcomesUnderRandomFaults(t *testing.T) {
	testtier.Long(t)
	outcomeCounts, openCommits := map[client.Outcome]int{}, 0
	for seed := range uint64(*badDays) {
		inLedgerSite(t, 3, func(t *testing.T, s *ledgerSite) {
			d := &chaosRun{ledgerSite: s, random: rand.New(rand.NewPCG(seed, 0))}
			s.deployLedger("p", client.Settings{})
			deletions := make([]client.Outcome, 4)
			for i := range deletions {
				s.deployLedger(fmt.Sprint("doomed", i), client.Settings{})
			}
			during, end := context.WithCancel(t.Context())
			var callers, breaker sync.WaitGroup
			breaker.Go(func() { d.breakMachines(during) })
			for i := range 8 {
				c := s.newClient("p", d.deliverUnreliably)
				callers.Go(func() {
					for n := range 25 {
						d.callOnce(t.Context(), c, fmt.Sprint(i, "-", n))
						// Four of the callers also delete a project each, at different points of the run.
						if name := fmt.Sprint("doomed", i); i < len(deletions) && n == 5*i+2 {
							_, err := s.newClient(name, d.deliverUnreliably).Delete(t.Context(), s.owner, name)
							deletions[i] = client.OutcomeOf(err)
						}
					}
				})
			}
			callers.Wait()
			end()
			breaker.Wait()
			// The faults are over. Let pending jobs finish, and replay every request.
			for _, m := range s.listMachines() {
				m.clock.Store(int64(90 * time.Hour)) // jobs that were put off are due
			}
			time.Sleep(3 * time.Minute)
			for _, deliver := range d.kept {
				deliver(d.anyMachine())
			}
			time.Sleep(2 * time.Minute)

			d.checkOutcomes(t, readLedger(t, s.newClient("p", s.newBalancer())))
			for i, outcome := range deletions {
				_, err := s.newClient(fmt.Sprint("doomed", i), s.newBalancer()).Call(t.Context(), "read", args(""))
				if outcome == client.OutcomeHappened && !errors.Is(err, client.ErrProjectNotFound) {
					t.Errorf("call after a confirmed deletion: %v, want ErrProjectNotFound", err)
				}
				if outcome == client.OutcomeNotHappened && err != nil {
					t.Errorf("call after a deletion that reported no effect: %v, want success", err)
				}
			}
			for _, r := range d.told {
				outcomeCounts[r.outcome]++
				if errors.Is(r.err, client.ErrStorage) && r.outcome == client.OutcomeUnknown {
					openCommits++
				}
			}
			if t.Failed() {
				t.Fatalf("the seed is %d", seed)
			}
		})
	}
	t.Logf("%v; %d commits with an unknown outcome", outcomeCounts, openCommits)
	if len(outcomeCounts) != 3 {
		t.Error("the injected faults did not produce all three outcomes")
	}
}
