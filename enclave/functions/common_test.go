package functions

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// at returns a client of one host.
func (s *testSite) at(host int, project, code string) *Client {
	return s.hosts[host].client(project, code)
}

// A caller who gives all calls the same invocation, each for the session of another host, stays within its limits.
func TestLimitsHoldForOneInvocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		time.Sleep(2 * site.Pulse) // until they know each other
		key := make([]byte, CallerKeySize)
		c := s.deploys("p", "v1", Settings{Callers: []Caller{{Name: "a", Key: HashCallerKey(key), AtOnce: 1}}})
		c.Target.Key = key
		invocation := wire.NewInvocation()
		var began atomic.Int64
		var all sync.WaitGroup
		for _, host := range s.hosts {
			m := wire.CallMessage{Session: host.host.session(), Invocation: invocation, Args: args()}
			sealed, opener, err := sealCall(c.Target, "wait", m, wire.Speaks)
			if err != nil {
				t.Fatal(err)
			}
			all.Go(func() {
				reply, err := s.host0().Call(t.Context(), c.Target.Project, "wait", c.Target.Code, sealed)
				if err == nil {
					_, err = opener.OpenReply(reply)
				}
				if err != nil && !errors.Is(err, ErrRate) {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		for more := true; more; {
			select {
			case <-s.runner.inside:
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

// A call that a host has accepted runs at another one when that host dies, whatever the others have written about the project.
func TestAcceptedCallsOutliveTheirHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		c := s.at(1, "p", "v1")
		if _, err := c.Deploy(t.Context(), s.owner, "p", []byte("v1"), 1); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Start(t.Context(), "add", args("count")); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		call(t, s.at(0, "p", "v1"), "echo") // it finds that nothing waits
		call(t, s.at(2, "p", "v1"), "echo")
		if _, err := c.Start(t.Context(), "wait", args()); err != nil {
			t.Fatal(err)
		}
		<-s.runner.inside
		s.kill(1)
		time.Sleep(5 * time.Minute)
		select {
		case <-s.runner.inside:
			s.runner.resume <- struct{}{}
		default:
			t.Error("nobody runs it")
		}
	})
}

// One call fails to load what another host has deployed. A call beside it, or a schedule, is not told that there is no project.
func TestFailedLoadHidesNoProject(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	s.deploy("p", "v1", 1)
	call(t, s.at(1, "p", "v1"), "echo")
	s.deploy("p", "v2", 2)
	p, release, err := s.hosts[1].host.acquire(s.project("p"), 1)
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	s.runner.fail.Store(true)
	if _, err := p.follow(t.Context(), nil); err == nil {
		t.Fatal("the code has loaded")
	}
	s.runner.fail.Store(false)
	_, current, refused := p.opened(t.Context())
	if refused != nil {
		t.Fatal(refused)
	}
	defer p.done(current)
	if current.Sequence != 2 {
		t.Errorf("deployment %d is in force", current.Sequence)
	}
}
