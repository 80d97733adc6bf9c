package functions

import (
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// deliver seals a call, gives it to this host, and returns what its caller is told.
func (w *world) deliver(to Target, function string, m wire.CallMessage) error {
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

// deployAfterNoData deploys a project without data, and then with data. Only such a project begins at another host without an order.
func (w *world) deployAfterNoData() {
	w.t.Helper()
	if _, err := w.lone("v1", 1); err != nil {
		w.t.Fatal(err)
	}
	w.deploy("p", "v1", 2)
}

// A host that cannot take a call for its session does not say that the call has not happened. The host of the session may have run it, or may
// run it later.
func TestOtherHostsRefuseNothingForGood(t *testing.T) {
	for name, prepare := range map[string]func(*testing.T, *world) *world{
		"a host without the project": func(_ *testing.T, w *world) *world { return w.other(persisttest.NewFiles()) },
		"a host whose code does not load": func(t *testing.T, w *world) *world {
			o := w.other(w.cfg.Files.(*persisttest.Files).Clone())
			o.runner.fail.Store(true)
			return o
		},
		"a host with other code that stores nothing": func(t *testing.T, w *world) *world {
			o := w.other(persisttest.NewFiles())
			if _, err := o.lone("v2", 3); err != nil {
				t.Fatal(err)
			}
			return o
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newLocalWorld(t, withRegisters)
			w.deployAfterNoData()
			to, m := w.client("p", "v1").Target, wire.CallMessage{Session: wire.Session(w.host.session()), Invocation: wire.NewInvocation(), Args: args("count")}
			if err := w.deliver(to, "add", m); err != nil {
				t.Fatal(err)
			}
			if err := prepare(t, w).deliver(to, "add", m); !errors.Is(err, ErrUnknown) || errors.Is(err, ErrRefused) {
				t.Errorf("the caller of a call that has run is told: %v", err)
			}
		})
	}
}

// Likewise a host that reaches neither the host of the session nor the database.
func TestHostThatIsCutOffRefusesNothingForGood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		table := &unsteady{Table: s.cfg.Table}
		s.cfg.Table = table
		other := s.join()
		to := s.deploys("p", "v1", Settings{}).Target
		other.callAt("p", "v1", "echo")
		s.mu.Lock()
		s.cut["host-0"] = true
		s.mu.Unlock()
		table.away.Store(true)
		time.Sleep(2 * site.Pulse)
		for _, later := range []bool{false, true} {
			m := wire.CallMessage{Session: wire.Session(s.host0().session()), Invocation: wire.NewInvocation(), Args: args("count"), Later: later}
			if err := other.deliver(to, "add", m); !errors.Is(err, ErrUnknown) {
				t.Errorf("later %v: the caller of a call that will run is told: %v", later, err)
			}
			if err := s.hosts[0].deliver(to, "add", m); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// A caller who trusts the next version finds it at any host of a project without data.
func TestNextVersionAtAnotherHost(t *testing.T) {
	t.Parallel()
	w := newLocalWorld(t, withRegisters)
	o := w.other(persisttest.NewFiles())
	if _, err := o.lone("v2", 2); err != nil {
		t.Fatal(err)
	}
	c := w.client("p", "v1")
	c.Target.Codes = []CodeHash{HashCode([]byte("v2"))}
	c.HTTP.Transport = transport(func(r *http.Request) (*http.Response, error) {
		if r.Method == http.MethodGet {
			return local{w.host.Handler()}.RoundTrip(r)
		}
		return local{o.host.Handler()}.RoundTrip(r)
	})
	if got := call(t, c, "version"); got != `"v2"` {
		t.Errorf("it runs %s", got)
	}
}

// The owner has deployed the same code with data at one host, and without at another. A call runs at the first, and is delivered to the second,
// too. Its caller must not hear from there that it has not happened, and make it again.
func TestSameCodeWithAndWithoutData(t *testing.T) {
	t.Parallel()
	w := newLocalWorld(t, withRegisters)
	w.deployAfterNoData()
	o, key := w.other(persisttest.NewFiles()), make([]byte, CallerKeySize)
	c := o.client("p", "v1")
	none := Settings{Data: DataNone, Callers: []Caller{{Name: "a", Key: HashCallerKey(key), Functions: []string{"add", "fetch", "result"}}}}
	if _, err := c.DeployWith(t.Context(), w.owner, "p", []byte("v1"), 3, none); err != nil {
		t.Fatal(err)
	}
	c.Target.Key = key
	var accepted Invocation
	for _, tc := range []struct {
		name, function string
		later          bool
	}{{"kv", "add", false}, {"fetch", "fetch", false}, {"another list of callers", "delete", false}, {"for later", "add", true}} {
		m := wire.CallMessage{Session: wire.Session(w.host.session()), Invocation: wire.NewInvocation(), Args: args("count"), Later: tc.later}
		if err := w.deliver(c.Target, tc.function, m); err != nil {
			t.Fatal(err)
		}
		if err := o.deliver(c.Target, tc.function, m); !errors.Is(err, ErrUnknown) || errors.Is(err, ErrRefused) {
			t.Errorf("%s: the caller of a call that has run is told: %v", tc.name, err)
		}
		accepted = Invocation(m.Invocation)
	}
	if _, err := c.Result(t.Context(), accepted); !errors.Is(err, ErrElsewhere) {
		t.Errorf("the result of a call that was accepted: %v", err)
	}

	// No host with data runs the call of a caller who relies on data: none. So that caller learns what is wrong.
	c.Target.Promise = DataNone
	m := wire.CallMessage{Session: wire.Session(w.host.session()), Invocation: wire.NewInvocation(), Args: args("count")}
	if err := w.deliver(c.Target, "add", m); !errors.Is(err, ErrPromise) {
		t.Errorf("with data: %v", err)
	}
	if err := o.deliver(c.Target, "add", m); !errors.Is(err, ErrRefused) {
		t.Errorf("without data: %v", err)
	}
}
