package functions

import (
	"errors"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// deliverCall seals a call, gives it to this host, and returns what its caller is told.
func (w *testHost) deliverCall(to client.Target, function string, m wire.CallMessage) error {
	w.t.Helper()
	sealed, opener, err := sealCall(to, function, m, wire.Speaks)
	if err != nil {
		w.t.Fatal(err)
	}
	reply, err := w.host.Call(w.t.Context(), to.Project, function, to.Code, sealed)
	if err != nil {
		w.t.Fatal(err)
	}
	_, err = opener.OpenReply(reply)
	return err
}

// deployAfterNoData deploys a project first without data, and then with data. Only such a project can be deployed on another host
// without DeployAnew.
func (w *testHost) deployAfterNoData() {
	w.t.Helper()
	if _, err := w.deployWithoutData("v1", 1); err != nil {
		w.t.Fatal(err)
	}
	w.deploy("p", "v1", 2)
}

// A host that gets a call for another host's session must report an unknown outcome, not a final refusal. The session's host may
// have run the call, or may run it later.
func TestCallForAnotherHostHasAnUnknownOutcome(t *testing.T) {
	for name, prepare := range map[string]func(*testing.T, *testHost) *testHost{
		"a host without the project": func(_ *testing.T, w *testHost) *testHost { return w.startOtherHost(persisttest.NewFiles()) },
		"a host whose code does not load": func(t *testing.T, w *testHost) *testHost {
			o := w.startOtherHost(w.cfg.Files.(*persisttest.Files).Clone())
			o.runner.fail.Store(true)
			return o
		},
		"a host with other code that stores nothing": func(t *testing.T, w *testHost) *testHost {
			o := w.startOtherHost(persisttest.NewFiles())
			if _, err := o.deployWithoutData("v2", 3); err != nil {
				t.Fatal(err)
			}
			return o
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newLocalTestHost(t, withRegisters)
			w.deployAfterNoData()
			to, m := w.client("p", "v1").Target, wire.CallMessage{Session: wire.Session(w.host.currentSession()), Invocation: wire.NewInvocation(), Args: args("count")}
			if err := w.deliverCall(to, "add", m); err != nil {
				t.Fatal(err)
			}
			if err := prepare(t, w).deliverCall(to, "add", m); !errors.Is(err, client.ErrUnknown) || errors.Is(err, client.ErrRefused) {
				t.Errorf("the caller of a call that has run is told: %v, want ErrUnknown", err)
			}
		})
	}
}

// A host that reaches neither the session's host nor the database reports an unknown outcome too.
func TestPartitionedHostReportsAnUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		table := &unreliableTable{Table: s.cfg.Table}
		s.cfg.Table = table
		other := s.addHost()
		to := s.deployNext("p", "v1", client.Settings{}).Target
		other.callAt("p", "v1", "echo")
		s.mu.Lock()
		s.cut["host-0"] = true
		s.mu.Unlock()
		table.down.Store(true)
		time.Sleep(2 * site.Pulse)
		for _, later := range []bool{false, true} { // a synchronous call, then an asynchronous one
			m := wire.CallMessage{Session: wire.Session(s.firstHost().currentSession()), Invocation: wire.NewInvocation(), Args: args("count"), Later: later}
			if err := other.deliverCall(to, "add", m); !errors.Is(err, client.ErrUnknown) {
				t.Errorf("later %v: the caller of a call that will run is told: %v, want ErrUnknown", later, err)
			}
			if err := s.hosts[0].deliverCall(to, "add", m); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// A caller pins v1 and also trusts v2. It gets its session from one host, but its call reaches another, which has v2 deployed without data.
// The call succeeds with v2.
func TestNextVersionAtAnotherHost(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t, withRegisters)
	o := w.startOtherHost(persisttest.NewFiles())
	if _, err := o.deployWithoutData("v2", 2); err != nil {
		t.Fatal(err)
	}
	c := w.client("p", "v1")
	c.Target.Codes = []client.CodeHash{client.HashCode([]byte("v2"))}
	c.HTTP.Transport = transport(func(r *http.Request) (*http.Response, error) {
		if r.Method == http.MethodGet {
			return handlerTransport{w.host.Handler()}.RoundTrip(r)
		}
		return handlerTransport{o.host.Handler()}.RoundTrip(r)
	})
	// The first call names v1, which the session's host may still run. It teaches the client that v2 is deployed here.
	if refused := expectRefusal(t, c, client.CodeStaleSession, "version"); client.OutcomeOf(refused) != client.OutcomeUnknown {
		t.Errorf("the first call: %v, want an unknown outcome", refused)
	}
	if got := mustCall(t, c, "version"); got != `"v2"` {
		t.Errorf(`version = %s, want "v2"`, got)
	}
}

// The same code is deployed with data on one host, and without data on another. A call runs on the first, and is also delivered to
// the second. The second must not claim that the call has not happened, or the caller would repeat it.
func TestSameCodeWithAndWithoutData(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t, withRegisters)
	w.deployAfterNoData()
	o, key := w.startOtherHost(persisttest.NewFiles()), make([]byte, client.CallerKeySize)
	c := o.client("p", "v1")
	none := client.Settings{Data: client.DataNone, Callers: []client.Caller{{Name: "a", Key: client.HashCallerKey(key), Functions: []string{"add", "fetch", "result"}}}}
	if _, err := c.DeployWith(t.Context(), w.owner, "p", []byte("v1"), 3, none); err != nil {
		t.Fatal(err)
	}
	c.Target.Key = key
	var accepted client.Invocation
	for _, tc := range []struct {
		name, function string
		later          bool // the call is asynchronous
	}{{"kv", "add", false}, {"fetch", "fetch", false}, {"another list of callers", "delete", false}, {"for later", "add", true}} {
		m := wire.CallMessage{Session: wire.Session(w.host.currentSession()), Invocation: wire.NewInvocation(), Args: args("count"), Later: tc.later}
		if err := w.deliverCall(c.Target, tc.function, m); err != nil {
			t.Fatal(err)
		}
		if err := o.deliverCall(c.Target, tc.function, m); !errors.Is(err, client.ErrUnknown) || errors.Is(err, client.ErrRefused) {
			t.Errorf("%s: the caller of a call that has run is told: %v, want ErrUnknown", tc.name, err)
		}
		accepted = client.Invocation(m.Invocation)
	}
	if _, err := c.Result(t.Context(), accepted); !errors.Is(err, client.ErrElsewhere) {
		t.Errorf("the result of a call that was accepted: %v, want ErrElsewhere", err)
	}

	// No host with data runs a call that requires "data: none", so for such a call a final refusal is safe.
	c.Target.Promise = client.DataNone
	m := wire.CallMessage{Session: wire.Session(w.host.currentSession()), Invocation: wire.NewInvocation(), Args: args("count")}
	if err := w.deliverCall(c.Target, "add", m); !errors.Is(err, client.ErrPromise) {
		t.Errorf("with data: %v, want ErrPromise", err)
	}
	if err := o.deliverCall(c.Target, "add", m); !errors.Is(err, client.ErrRefused) {
		t.Errorf("without data: %v, want ErrRefused", err)
	}
}

// After ErrStaleSession, a client may repeat its call in a new session. So the first request must never run, however late the
// network delivers it to the session's host.
func TestCallRefusedForItsSessionNeverRuns(t *testing.T) {
	for name, c := range map[string]struct {
		forgotten bool          // the host also loses the database, until its membership expires
		back      time.Duration // how long the database is back before the late delivery
	}{
		"a host that others do not reach": {false, time.Minute},
		"one that they have forgotten":    {true, 0},
		"one that has joined them again":  {true, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var ahead atomic.Int64 // the untrusted host advances the clock by this many nanoseconds
				s := newSite(t, 1, func(c *Config) { c.Clock = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) } })
				table := &unreliableTable{Table: s.cfg.Table}
				s.cfg.Table = table
				s.addHost()
				to := s.deployNext("p", "v1", client.Settings{}).Target
				s.hosts[1].callAt("p", "v1", "echo")
				time.Sleep(2 * site.Pulse)
				deliver := func(host int, m wire.CallMessage) error {
					sealed, opener, err := sealCall(to, "add", m, wire.Speaks)
					if err != nil {
						t.Fatal(err)
					}
					reply, err := s.hosts[host].host.Call(t.Context(), to.Project, "add", to.Code, sealed)
					if err == nil {
						_, err = opener.OpenReply(reply)
					}
					synctest.Wait()
					return err
				}
				first := wire.CallMessage{Session: wire.Session(s.hosts[1].host.currentSession()), Invocation: wire.NewInvocation(), Args: args("count"), Later: true}
				s.mu.Lock()
				s.cut["host-1"] = true
				s.mu.Unlock()
				table.down.Store(c.forgotten)
				if c.forgotten {
					time.Sleep((site.MissedExpired + 2) * site.Pulse)
				}
				if err := deliver(0, first); !errors.Is(err, client.ErrStaleSession) {
					t.Fatalf("call for the session of an unreachable host: %v, want ErrStaleSession", err)
				}
				again := first
				again.Session = wire.Session(s.firstHost().currentSession())
				if err := deliver(0, again); err != nil {
					t.Fatal(err)
				}
				ahead.Store(int64(records.ResultsKept + time.Minute))
				mustCall(t, s.client("p", "v1"), "get", "count") // removes the expired result, which would reveal the duplicate
				table.down.Store(false)
				time.Sleep(c.back)
				if err := deliver(1, first); !errors.Is(err, client.ErrStaleSession) && !errors.Is(err, client.ErrBusy) {
					t.Errorf("late delivery of the first request: %v, want ErrStaleSession or ErrBusy", err)
				}
				if got := mustCall(t, s.client("p", "v1"), "get", "count"); got != `"x"` {
					t.Errorf(`one call has added %s, want "x"`, got)
				}
				time.Sleep(2 * site.Pulse)
				next := wire.CallMessage{Session: wire.Session(s.hosts[1].host.currentSession()), Invocation: wire.NewInvocation(), Args: args("count"), Later: true}
				if err := deliver(1, next); err != nil {
					t.Errorf("call in the host's next session: %v", err)
				}
			})
		})
	}
}
