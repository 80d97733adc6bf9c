package functions

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
)

// fakeTrip is the simulated latency of one round trip.
const fakeTrip = 300 * time.Microsecond

func inLedgerSite(t *testing.T, hosts int, test func(t *testing.T, s *ledgerSite)) {
	synctest.Test(t, func(t *testing.T) { test(t, newLedgerSite(t, hosts, new(persisttest.Table), fakeTrip)) })
}

// readLedger returns the ledger of a project.
func readLedger(t testing.TB, c *client.Client) []string {
	t.Helper()
	var ledger string
	if err := json.Unmarshal([]byte(mustCall(t, c, "read", "")), &ledger); err != nil {
		t.Fatal(err)
	}
	return strings.Fields(ledger)
}

// Sixteen callers each make five calls that read, fetch and write. With one host as with 16, every call fetches exactly once and is stored,
// and a single host serves the project.
func TestFetchAndKVBehaveTheSameOnSixteenHosts(t *testing.T) {
	for _, hosts := range []int{1, 16} {
		inLedgerSite(t, hosts, func(t *testing.T, s *ledgerSite) {
			c := s.deployLedger("p", client.Settings{})
			var callers sync.WaitGroup
			for i := range 16 {
				c := s.newClient("p", s.newBalancer())
				callers.Go(func() {
					for n := range 5 {
						if _, err := c.Call(t.Context(), "pay", args(fmt.Sprint(i, "-", n))); err != nil {
							t.Errorf("call pay with %d hosts: %v", hosts, err)
						}
					}
				})
			}
			callers.Wait()
			ledger := readLedger(t, c)
			for _, name := range ledger {
				if n := len(s.runner.fetches[name]); n != 1 {
					t.Errorf("%d hosts: %s was charged %d times, want once", hosts, name, n)
				}
			}
			if len(ledger) != 80 || len(s.runner.fetches) != 80 || len(s.findServingMachines(c)) != 1 {
				t.Errorf("%d hosts: %d entries for %d charges, from %d hosts, want 80 entries and 80 charges from 1 host", hosts, len(ledger), len(s.runner.fetches), len(s.findServingMachines(c)))
			}
		})
	}
}

// When a project's owning host fails, another host takes over within seconds. The project returns when the host recovers.
func TestOwnerIsReplacedWithinSeconds(t *testing.T) {
	for name, c := range map[string]struct {
		fault  int32
		within time.Duration
	}{"dead": {dead, time.Second}, "frozen": {frozen, 8 * time.Second}, "cut off": {cutFromHosts, time.Second}, "without its database": {noDatabase, 7 * time.Second}} {
		t.Run(name, func(t *testing.T) {
			inLedgerSite(t, 3, func(t *testing.T, s *ledgerSite) {
				mustCall(t, s.deployLedger("p", client.Settings{}), "add", "before")
				owner := s.findServingMachines(s.newClient("p", nil))[0]
				other := s.listMachines()[(slices.Index(s.listMachines(), owner)+1)%3]
				caller := s.newClient("p", other.deliverRequest)
				mustCall(t, caller, "add", "relayed")

				owner.fault.Store(c.fault)
				began := time.Now()
				for n := 0; time.Since(began) < time.Minute; n++ {
					if _, err := caller.Call(t.Context(), "add", args(fmt.Sprint(n))); err == nil {
						break
					}
					time.Sleep(100 * time.Millisecond)
				}
				if took := time.Since(began); took > c.within {
					t.Errorf("the first call succeeded %v after the fault, want at most %v", took, c.within)
				}

				if owner.fault.CompareAndSwap(dead, dead) { // only compares: a dead host does not come back
					return
				}
				owner.fault.Store(healthy)
				time.Sleep(3 * site.Pulse)
				for _, m := range s.listMachines() {
					for m.host.pool.Evict() {
					}
				}
				if got := readLedger(t, caller); got[0] != "before" || got[1] != "relayed" || !slices.Equal(s.findServingMachines(caller), []*machine{owner}) {
					t.Errorf("the ledger has %q, and %d hosts serve it, want both early entries, served only by the original owner", got, len(s.findServingMachines(caller)))
				}
			})
		})
	}
}

// The owner's successor must not get a call that the owner may have run.
func TestCallThatTheOwnerHasTakenGoesToNoOtherHost(t *testing.T) {
	inLedgerSite(t, 3, func(t *testing.T, s *ledgerSite) {
		c := s.deployLedger("p", client.Settings{})
		owner := s.findServingMachines(c)[0]
		caller := s.newClient("p", s.listMachines()[(slices.Index(s.listMachines(), owner)+1)%3].deliverRequest)
		mustCall(t, caller, "add", "first")
		time.AfterFunc(longCall/2, func() { owner.fault.Store(dead) })
		if _, err := caller.Call(t.Context(), "slow", args("second")); client.OutcomeOf(err) != client.OutcomeUnknown {
			t.Errorf("the owner has died during the call: %v, want an unknown outcome", err)
		}
		renewSession(t, caller)
		if got := readLedger(t, caller); !slices.Equal(got, []string{"first"}) {
			t.Errorf(`the ledger has %q, want only "first"`, got)
		}
	})
}

// A forged relay header does not make other hosts serve a call, which would bypass the caller's rate limit.
func TestCallerCannotChooseItsHost(t *testing.T) {
	inLedgerSite(t, 4, func(t *testing.T, s *ledgerSite) {
		key := bytes.Repeat([]byte{1}, client.CallerKeySize)
		s.deployLedger("p", client.Settings{Callers: []client.Caller{{Name: "ada", Key: client.HashCallerKey(key), PerMinute: 3}}})
		balancer := s.newBalancer()
		c := s.newClient("p", func(r *http.Request) (*http.Response, error) {
			r.Header.Set(site.RelayHeader, base64.StdEncoding.EncodeToString(make([]byte, 41)))
			return balancer(r)
		})
		c.Target.Key = key
		for range 3 {
			mustCall(t, c, "add", "n")
		}
		for range 4 {
			expectRefusal(t, c, client.CodeRate, "add", "n")
		}
	})
}

func TestProjectWithoutDataRunsOnAllHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		c := s.deployNext("p", "v1", client.Settings{Data: client.DataNone})
		for range 9 {
			mustCall(t, c, "echo")
		}
		for i, w := range s.hosts {
			if len(w.host.pool.Open()) != 1 {
				t.Errorf("host %d has not served the project", i)
			}
		}
	})
}

// writeLoad lets 16 callers write to the given number of projects for the duration last.
func writeLoad(t testing.TB, s *ledgerSite, projects int, last time.Duration) (tripsPerWrite, writesPerSecond float64) {
	var clients []*client.Client
	for i := range 16 {
		name := fmt.Sprint("p", projects, "-", i%projects)
		if i < projects {
			s.deployLedger(name, client.Settings{})
		}
		clients = append(clients, s.newClient(name, s.newBalancer()))
		mustCall(t, clients[i], "count", "first")
		mustCall(t, clients[i], "count", "second") // by now, the store uses the site's shared register
	}
	var writes atomic.Int64
	var callers sync.WaitGroup
	trips, began := s.trips.Load(), time.Now()
	for _, c := range clients {
		callers.Go(func() {
			for time.Since(began) < last {
				if _, err := c.Call(t.Context(), "count", args(fmt.Sprint(writes.Add(1)))); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	callers.Wait()
	return float64(s.trips.Load()-trips) / float64(writes.Load()), float64(writes.Load()) / time.Since(began).Seconds()
}

func TestRoundTripsForEachWrite(t *testing.T) {
	for _, hosts := range []int{1, 2, 4} {
		inLedgerSite(t, hosts, func(t *testing.T, s *ledgerSite) {
			if trips, _ := writeLoad(t, s, 8, 100*time.Millisecond); trips > 2.5 {
				t.Errorf("%d hosts make %.1f round trips for each write, want at most 2.5", hosts, trips)
			}
		})
	}
}

// BenchmarkRoundTrips counts the requests to PostgreSQL, to the cluster and between hosts for each write of 16 callers. The cluster and the
// engine are stand-ins.
func BenchmarkRoundTrips(b *testing.B) {
	for _, hosts := range []int{1, 2, 4} {
		for _, projects := range []int{8, 1} {
			b.Run(fmt.Sprintf("hosts=%d/projects=%d", hosts, projects), func(b *testing.B) {
				url, schema := postgrestest.Schema(b)
				table, err := postgres.Open(b.Context(), postgres.Config{URL: url, Schema: schema})
				if err != nil {
					b.Fatal(err)
				}
				b.Cleanup(table.Close)
				trips, writes := writeLoad(b, newLedgerSite(b, hosts, table, 0), projects, 3*time.Second)
				b.ReportMetric(trips, "trips/write")
				b.ReportMetric(writes, "writes/s")
				b.ReportMetric(0, "ns/op")
			})
		}
	}
}

// A host refuses a call for the session of a host that it cannot reach, so that no call runs twice.
func TestHostsThatDoNotReachEachOther(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3)
	c := s.deployNext("p", "v1", client.Settings{})
	s.mu.Lock()
	s.cut["host-1"] = true
	s.mu.Unlock()
	ran := 0
	for range 3 {
		sealed, opener, err := client.SealCall(c.Target, s.hosts[1].host.currentSession(), "add", args("count"))
		if err != nil {
			t.Fatal(err)
		}
		// Only host 1, which issued the session, runs the call.
		for i, want := range []error{client.ErrStaleSession, nil, client.ErrStaleSession} {
			reply, err := s.hosts[i].host.Call(t.Context(), c.Target.Project, "add", c.Target.Code, sealed)
			if err != nil {
				t.Fatal(err)
			}
			if _, err = opener.OpenReply(reply); !errors.Is(err, want) {
				t.Errorf("host %d: %v, want %v", i, err, want)
			}
		}
		ran++
	}
	if got := mustCall(t, s.client("p", "v1"), "get", "count"); len(got) != ran+2 { // plus two quotes
		t.Errorf("%d calls have added %s, want one x for each", ran, got)
	}
}
