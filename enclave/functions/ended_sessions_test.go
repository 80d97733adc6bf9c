package functions

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Who is told that a session is over makes the call again, for another one. What was sent for the first never runs, whatever the network
// does, and however long it waits with it.
func TestRefusedSessionsAreOver(t *testing.T) {
	for name, c := range map[string]struct {
		forgotten bool          // the host has not reached the database, either
		back      time.Duration // for how long it has reached it again
	}{
		"a host that others do not reach": {false, time.Minute},
		"one that they have forgotten":    {true, 0},
		"one that has joined them again":  {true, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var ahead atomic.Int64 // the machine's host sets the clock
				s := newSite(t, 1, func(c *Config) { c.Clock = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) } })
				table := &unsteady{Table: s.cfg.Table}
				s.cfg.Table = table
				s.join()
				to := s.deploys("p", "v1", Settings{}).Target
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
				first := wire.CallMessage{Session: wire.Session(s.hosts[1].host.session()), Invocation: wire.NewInvocation(), Args: args("count"), Later: true}
				s.mu.Lock()
				s.cut["host-1"] = true
				s.mu.Unlock()
				if table.away.Store(c.forgotten); c.forgotten {
					time.Sleep((site.MissedExpired + 2) * site.Pulse)
				}
				if err := deliver(0, first); !errors.Is(err, ErrStaleSession) {
					t.Fatalf("its session: %v", err)
				}
				again := first
				again.Session = wire.Session(s.host0().session())
				if err := deliver(0, again); err != nil {
					t.Fatal(err)
				}
				ahead.Store(int64(records.ResultsKept + time.Minute))
				call(t, s.client("p", "v1"), "get", "count") // the result goes
				table.away.Store(false)
				time.Sleep(c.back)
				if err := deliver(1, first); !errors.Is(err, ErrStaleSession) && !errors.Is(err, ErrBusy) {
					t.Errorf("it is delivered later: %v", err)
				}
				if got := call(t, s.client("p", "v1"), "get", "count"); got != `"x"` {
					t.Errorf("one call has added %s", got)
				}
				time.Sleep(2 * site.Pulse)
				next := wire.CallMessage{Session: wire.Session(s.hosts[1].host.session()), Invocation: wire.NewInvocation(), Args: args("count"), Later: true}
				if err := deliver(1, next); err != nil {
					t.Errorf("the next session: %v", err)
				}
			})
		})
	}
}
