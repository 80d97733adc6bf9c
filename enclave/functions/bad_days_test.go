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
	"testing"
	"time"

	"github.com/claviger/claviger/internal/httpserver"
)

var badDays = flag.Int("bad-days", 6, "seeds of TestOutcomesOnBadDays")

// toldRequest is a call, with all that its sender was told.
type toldRequest struct {
	name, function string
	outcome        Outcome
	err            error
	job            Invocation // of a start
	saw            []string   // ledgers in the result, the exception and the logs
	after          []string   // entries that had happened before it began
}

// badDay is a site whose machines fail, behind a hostile balancer.
type badDay struct {
	*ledgerSite
	mu       sync.Mutex
	random   *rand.Rand
	kept     []func(*machine) // each delivers a request once more
	told     []*toldRequest
	happened []string
}

func (d *badDay) roll(n int) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.random.IntN(n)
}

func (d *badDay) anyMachine() *machine {
	live := slices.DeleteFunc(d.all(), func(m *machine) bool { return m.fault.Load() == dead })
	return live[d.roll(len(live))]
}

// hostile keeps each request. It withholds some, delivers some twice, and makes up refusals.
func (d *badDay) hostile(r *http.Request) (*http.Response, error) {
	if r.Method == http.MethodGet {
		return d.anyMachine().deliver(r)
	}
	deliver := func(ctx context.Context, m *machine) (*http.Response, error) {
		again := r.Clone(ctx)
		again.Body, _ = r.GetBody()
		return m.deliver(again)
	}
	d.mu.Lock()
	d.kept = append(d.kept, func(m *machine) { _, _ = deliver(d.t.Context(), m) })
	d.mu.Unlock()
	switch d.roll(25) {
	case 0:
		return nil, errNoAnswer
	case 1:
		_, _ = deliver(r.Context(), d.anyMachine())
		w := httptest.NewRecorder()
		httpserver.Refuse(w, http.StatusServiceUnavailable, CodeBusy, "nothing has happened")
		return w.Result(), nil
	case 2:
		_, _ = deliver(r.Context(), d.anyMachine())
	}
	return deliver(r.Context(), d.anyMachine())
}

// breakMachines gives a fault to one machine after the other, and sets their clocks.
func (d *badDay) breakMachines(ctx context.Context) {
	for ctx.Err() == nil {
		m, fault := d.anyMachine(), int32(d.roll(machineFaults))
		if owners := d.serving(d.client("p", nil)); len(owners) > 0 && d.roll(2) == 0 {
			m = owners[d.roll(len(owners))]
		}
		if fault == dead && d.start() != nil {
			continue
		}
		d.anyMachine().clock.Store(int64(time.Duration(d.roll(5)-2) * 30 * time.Hour))
		broken := []*machine{m}
		if fault >= noDatabase && d.roll(2) == 0 { // the database or the cluster fails for all
			broken = d.all()
		}
		for _, m := range broken {
			m.fault.CompareAndSwap(healthy, fault)
		}
		time.Sleep(time.Duration(1<<d.roll(8+6*(d.roll(5)/4))) * time.Millisecond) // one fault in five may last for seconds
		for _, m := range broken {
			if fault != dead {
				m.fault.CompareAndSwap(fault, healthy)
			}
		}
		time.Sleep(time.Duration(d.roll(60)) * time.Millisecond)
	}
}

func (d *badDay) callOnce(ctx context.Context, c *Client, name string) {
	functions := []string{"add", "add", "add", "add", "read", "pay", "pay", "throw", "payAndThrow", "slow", "endless", "start"}
	r := &toldRequest{name: name, function: functions[d.roll(len(functions))]}
	d.mu.Lock()
	r.after = slices.Clip(d.happened)
	d.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var res Result
	if r.function == "start" {
		r.job, r.err = c.Start(ctx, "add", args(name))
	} else if res, r.err = c.Call(ctx, r.function, args(name)); r.err == nil {
		r.saw = []string{strings.Trim(string(res.Value), `"`)}
	}
	if thrown, ok := errors.AsType[*CallError](r.err); ok {
		if res.Logs = thrown.Logs; thrown.Code == CodeScript {
			r.saw = []string{thrown.Message}
		}
	}
	for _, line := range res.Logs {
		r.saw = append(r.saw, line.Text)
	}
	if errors.Is(r.err, ErrBusy) {
		time.Sleep(time.Second)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	r.outcome, d.told = OutcomeOf(r.err), append(d.told, r)
	if r.err == nil && r.function != "read" && r.function != "start" {
		d.happened = append(d.happened, name)
	}
}

// endedAsRefused reports whether a started call has run and has ended without success. A full database ends it so, and so does any fault
// after a day. The clocks may have let its result expire since.
func (d *badDay) endedAsRefused(r *toldRequest) bool {
	if _, ran := d.runner.ran.Load(r.name); !ran || r.function != "start" {
		return false
	}
	_, err := d.client("p", d.balancer()).Result(d.t.Context(), r.job)
	refused, ok := errors.AsType[*CallError](err)
	return ok && refused.Code != CodePending
}

// check compares what each caller was told with the ledger, and with the requests that other servers have got.
func (d *badDay) check(t *testing.T, ledger []string) {
	whole := strings.Join(ledger, " ") + " "
	for _, r := range d.told {
		stored := len(slices.DeleteFunc(slices.Clone(ledger), func(name string) bool { return name != r.name }))
		fetched := d.runner.fetches[r.name]
		throws := strings.Contains(strings.ToLower(r.function), "throw") || r.function == "endless"
		switch {
		case stored > 1 || len(fetched) > 1, throws && stored > 0,
			r.outcome == OutcomeHappened && r.function != "read" && stored != 1 && !d.endedAsRefused(r),
			r.outcome == OutcomeNotHappened && stored+len(fetched) > 0:
			t.Errorf("%s of %s was told %s (%v). It was stored %d times, and has fetched %d times", r.function, r.name, r.outcome, r.err, stored, len(fetched))
		}
		for _, saw := range append(r.saw, fetched...) {
			if !strings.HasPrefix(whole, saw) {
				t.Errorf("%s of %s has shown a state that never came to be (%v)", r.function, r.name, r.err)
			}
			if i := slices.IndexFunc(r.after, func(name string) bool { return !strings.Contains(" "+saw, " "+name+" ") }); i >= 0 {
				t.Errorf("%s of %s has shown a state without %s, which had happened before (%v)", r.function, r.name, r.after[i], r.err)
			}
		}
	}
}

// TestOutcomesOnBadDays checks each answer against what has really happened. Machines die, freeze and are cut off in the middle of commits, the
// database and the cluster fail, clocks jump, and the machines' host withholds and repeats requests. In the end it delivers all of them again.
func TestOutcomesOnBadDays(t *testing.T) {
	words, openCommits := map[Outcome]int{}, 0
	for seed := range uint64(*badDays) {
		inLedgerSite(t, 3, func(t *testing.T, s *ledgerSite) {
			d := &badDay{ledgerSite: s, random: rand.New(rand.NewPCG(seed, 0))}
			s.deploy("p", Settings{})
			deletions := make([]Outcome, 4)
			for i := range deletions {
				s.deploy(fmt.Sprint("doomed", i), Settings{})
			}
			during, end := context.WithCancel(t.Context())
			var callers, breaker sync.WaitGroup
			breaker.Go(func() { d.breakMachines(during) })
			for i := range 8 {
				c := s.client("p", d.hostile)
				callers.Go(func() {
					for n := range 25 {
						d.callOnce(t.Context(), c, fmt.Sprint(i, "-", n))
						if name := fmt.Sprint("doomed", i); i < len(deletions) && n == 5*i+2 {
							_, err := s.client(name, d.hostile).Delete(t.Context(), s.owner, name)
							deletions[i] = OutcomeOf(err)
						}
					}
				})
			}
			callers.Wait()
			end()
			breaker.Wait()
			for _, m := range s.all() {
				m.clock.Store(int64(90 * time.Hour)) // jobs that were put off are due
			}
			time.Sleep(3 * time.Minute)
			for _, deliver := range d.kept {
				deliver(d.anyMachine())
			}
			time.Sleep(2 * time.Minute)

			d.check(t, entries(t, s.client("p", s.balancer())))
			for i, outcome := range deletions {
				_, err := s.client(fmt.Sprint("doomed", i), s.balancer()).Call(t.Context(), "read", args(""))
				if gone := errors.Is(err, ErrProjectNotFound); outcome == OutcomeHappened && !gone || outcome == OutcomeNotHappened && err != nil {
					t.Errorf("a deletion was told %s, and a call gets: %v", outcome, err)
				}
			}
			for _, r := range d.told {
				if words[r.outcome]++; errors.Is(r.err, ErrStorage) && r.outcome == OutcomeUnknown {
					openCommits++
				}
			}
			if t.Failed() {
				t.Fatalf("the seed is %d", seed)
			}
		})
	}
	if t.Logf("%v; %d commits with an open end", words, openCommits); len(words) != 3 {
		t.Error("too little has gone wrong")
	}
}
