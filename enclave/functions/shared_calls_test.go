package functions

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// A caller cannot bypass AtOnce by using one invocation id with the sessions of several hosts.
func TestLimitsHoldForOneInvocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		time.Sleep(2 * site.Pulse) // until they know each other
		key := make([]byte, client.CallerKeySize)
		c := s.deployNext("p", "v1", client.Settings{Callers: []client.Caller{{Name: "a", Key: client.HashCallerKey(key), AtOnce: 1}}})
		c.Target.Key = key
		invocation := wire.NewInvocation()
		var began atomic.Int64
		var all sync.WaitGroup
		for _, host := range s.hosts {
			m := wire.CallMessage{Session: wire.Session(host.host.currentSession()), Invocation: invocation, Args: args()}
			sealed, opener, err := sealCall(c.Target, "wait", m, wire.Speaks)
			if err != nil {
				t.Fatal(err)
			}
			all.Go(func() {
				reply, err := s.firstHost().Call(t.Context(), c.Target.Project, "wait", c.Target.Code, sealed)
				if err == nil {
					_, err = opener.OpenReply(reply)
				}
				if err != nil && !errors.Is(err, client.ErrRate) {
					t.Errorf("concurrent call: %v, want success or ErrRate", err)
				}
			})
		}
		synctest.Wait()
		for more := true; more; {
			select {
			case <-s.runner.paused:
				began.Add(1)
				synctest.Wait()
			default:
				more = false
			}
		}
		if n := began.Load(); n != 1 {
			t.Errorf("%d calls run at once, and the key allows 1", n)
		}
		close(s.runner.resume)
		all.Wait()
	})
}

// If a host crashes with an accepted asynchronous call, another host runs it, even if that host earlier recorded that the project
// has no jobs.
func TestAcceptedCallsOutliveTheirHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.partitionHosts()
		c := s.clientAt(1, "p", "v1")
		if _, err := c.Deploy(t.Context(), s.owner, "p", []byte("v1"), 1); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Start(t.Context(), "add", args("count")); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		mustCall(t, s.clientAt(0, "p", "v1"), "echo") // this host finds no pending job
		mustCall(t, s.clientAt(2, "p", "v1"), "echo")
		if _, err := c.Start(t.Context(), "wait", args()); err != nil {
			t.Fatal(err)
		}
		<-s.runner.paused
		s.killHost(1)
		time.Sleep(5 * time.Minute)
		select {
		case <-s.runner.paused:
			s.runner.resume <- struct{}{}
		default:
			t.Error("no host has taken over the accepted call 5 minutes after the crash")
		}
	})
}

// A host fails to load code that another host has deployed. Later calls must not report that the project does not exist.
func TestFailedLoadHidesNoProject(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	s.partitionHosts()
	s.deploy("p", "v1", 1)
	mustCall(t, s.clientAt(1, "p", "v1"), "echo")
	s.deploy("p", "v2", 2)
	c := s.clientAt(1, "p", "v2")
	s.runner.fail.Store(true)
	for range 2 {
		if _, err := c.Call(t.Context(), "version", args()); err == nil || errors.Is(err, client.ErrProjectNotFound) {
			t.Fatalf("call while the code does not load: %v, want an error other than ErrProjectNotFound", err)
		}
	}
	s.runner.fail.Store(false)
	if got := mustCall(t, c, "version"); got != `"v2"` {
		t.Errorf(`version = %s, want "v2"`, got)
	}
}
