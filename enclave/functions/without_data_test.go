package functions

import (
	"errors"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

var storesNothing = client.Settings{Data: client.DataNone}

// balancer sends requests to its hosts in turn.
type balancer struct {
	hosts []*testHost
	next  int
}

func (b *balancer) RoundTrip(r *http.Request) (*http.Response, error) {
	b.next++
	return handlerTransport{b.hosts[b.next%len(b.hosts)].host.Handler()}.RoundTrip(r)
}

// deployWithoutData deploys code that stores nothing, and returns a client of that host.
func (w *testHost) deployWithoutData(code string, sequence uint64) (*client.Client, error) {
	w.t.Helper()
	c := w.client("p", code)
	_, err := c.DeployWith(w.t.Context(), w.owner, "p", []byte(code), sequence, storesNothing)
	return c, err
}

// Independent hosts behind a plain load balancer all serve a project with "data: none", with the same project key.
func TestEveryHostServesAProjectWithoutData(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t, withRegisters)
	files := persisttest.NewFiles()
	hosts := &balancer{hosts: []*testHost{w, w.startOtherHost(files), w.startOtherHost(persisttest.NewFiles())}}
	for i, host := range hosts.hosts {
		if _, err := host.deployWithoutData("v1", 1); err != nil {
			t.Fatalf("deploy on host %d: %v", i, err)
		}
	}
	c := w.client("p", "v1")
	c.HTTP = &http.Client{Transport: hosts}
	key := mustCall(t, c, "key")
	for range 2 * len(hosts.hosts) {
		if got := mustCall(t, c, "key"); got != key {
			t.Fatal("the hosts give functions different keys")
		}
	}
	c.Target.Promise = client.DataNone
	if refusal := expectRefusal(t, c, client.CodeScript, "put", "k", "v"); refusal.Name != "Error" {
		t.Errorf("put in a project without data: %v, want an exception named Error", refusal)
	}
	if _, err := c.Start(t.Context(), "echo", args()); err == nil {
		t.Error("Start succeeded, want a refusal because only one host would have the result")
	}

	if err := hosts.hosts[1].host.Close(); err != nil {
		t.Fatal(err)
	}
	hosts.hosts[1] = w.startOtherHost(files)
	for range len(hosts.hosts) {
		if got := mustCall(t, c, "key"); got != key {
			t.Fatal("the project key changed after a restart")
		}
	}

	// Only the first host may switch the project to having data, because hosts would not see each other's data.
	secondHost := hosts.hosts[1].client("p", "v2")
	if _, err := secondHost.Deploy(t.Context(), w.owner, "p", []byte("v2"), 2); !errors.Is(err, client.ErrElsewhere) {
		t.Errorf("deploy with data on a second host: %v, want ErrElsewhere", err)
	}
	w.deploy("p", "v2", 2)
	mustCall(t, w.client("p", "v2"), "put", "k", "v")
}

// Replaced code stops running on all hosts, and cannot be deployed to an empty disk. Otherwise the untrusted host could give it
// the project key again.
func TestReplacedCodeStaysReplacedEverywhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t, withRegisters)
		if _, err := w.deployWithoutData("v1", 1); err != nil {
			t.Fatal(err)
		}
		files := persisttest.NewFiles()
		o := w.startOtherHost(files)
		old, err := o.deployWithoutData("v1", 1)
		if err != nil {
			t.Fatal(err)
		}
		mustCall(t, old, "key")
		if _, err := w.deployWithoutData("v2", 2); err != nil {
			t.Fatal(err)
		}
		time.Sleep(project.LookAgain)
		expectRefusal(t, old, client.CodeElsewhere, "key")
		expectRefusal(t, old, client.CodeElsewhere, "key") // the host's cached result must refuse too
		if err := o.host.Close(); err != nil {
			t.Fatal(err)
		}
		o = w.startOtherHost(files)
		expectRefusal(t, o.client("p", "v1"), client.CodeElsewhere, "key")
		if _, err := w.startOtherHost(persisttest.NewFiles()).deployWithoutData("v1", 1); !errors.Is(err, client.ErrStaleSequence) {
			t.Errorf("deploy the outdated code to an empty disk: %v, want ErrStaleSequence", err)
		}
		next, err := o.deployWithoutData("v2", 2)
		if err != nil {
			t.Fatal(err)
		}
		if mustCall(t, next, "key") != mustCall(t, w.client("p", "v2"), "key") {
			t.Error("the hosts give functions different keys")
		}
		// When the first host deploys the project with data, the other hosts stop serving it.
		w.deploy("p", "v2", 3)
		time.Sleep(project.LookAgain)
		expectRefusal(t, next, client.CodeElsewhere, "key")
	})
}

// Any host accepts another host's session for a project without data, unless the project can fetch. A fetch must happen only once,
// so then only the session's own host runs the call.
func TestForeignSessions(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t, withRegisters)
	o := w.startOtherHost(persisttest.NewFiles())
	for name, s := range map[string]client.Settings{"fetches": {Data: client.DataNone, Fetch: []string{"https://example.org"}}, "quiet": storesNothing} {
		for _, host := range []*testHost{w, o} {
			if _, err := host.client(name, "v1").DeployWith(t.Context(), w.owner, name, []byte("v1"), 1, s); err != nil {
				t.Fatal(err)
			}
		}
		c := w.client(name, "v1")
		sealed, opener, err := client.SealCall(c.Target, w.host.currentSession(), "echo", args())
		if err != nil {
			t.Fatal(err)
		}
		answer := func(host *testHost) error {
			reply, err := host.host.Call(t.Context(), c.Target.Project, "echo", c.Target.Code, sealed)
			if err != nil {
				t.Fatal(err)
			}
			_, err = opener.OpenReply(reply)
			return err
		}
		if err := answer(o); errors.Is(err, client.ErrStaleSession) != (name == "fetches") {
			t.Errorf("%s, at another host: %v, want ErrStaleSession only if the project can fetch", name, err)
		}
		if err := answer(w); err != nil {
			t.Errorf("%s, on the session's host: %v", name, err)
		}
		if err := answer(w); !errors.Is(err, client.ErrDuplicate) {
			t.Errorf("%s, again: %v, want ErrDuplicate", name, err)
		}
	}
	invented := wire.CallMessage{Session: wire.Session(wire.NewInvocation()), Invocation: wire.NewInvocation(), Args: args()}
	if err := o.deliverCall(w.client("quiet", "v1").Target, "echo", invented); !errors.Is(err, client.ErrStaleSession) {
		t.Errorf("a session that no host has given: %v, want ErrStaleSession", err)
	}
}

// The code of a deleted project stops running on all hosts, and its deployment cannot be replayed to an empty disk. Otherwise that
// code would get the project key again.
func TestDeletedCodeStaysDeletedEverywhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t, withRegisters)
		c, err := w.deployWithoutData("v1", 1)
		if err != nil {
			t.Fatal(err)
		}
		secondHost, err := w.startOtherHost(persisttest.NewFiles()).deployWithoutData("v1", 1)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Delete(t.Context(), w.owner, "p"); err != nil {
			t.Fatal(err)
		}
		if _, err := w.startOtherHost(persisttest.NewFiles()).deployWithoutData("v1", 1); !errors.Is(err, client.ErrStaleSequence) {
			t.Errorf("deploy the outdated code to an empty disk: %v, want ErrStaleSequence", err)
		}
		time.Sleep(project.LookAgain)
		expectRefusal(t, secondHost, client.CodeElsewhere, "key")
		if _, err := secondHost.Delete(t.Context(), w.owner, "p"); err != nil {
			t.Fatal(err)
		}
		if c, err = w.deployWithoutData("v1", 2); err != nil {
			t.Fatal(err)
		}
		mustCall(t, c, "key")
	})
}

// A host that is cut off from the cluster cannot know whether its code was replaced. After LookAgain, it refuses calls as busy
// until it reaches the cluster again.
func TestCutOffHostRunsNoCodeWithoutData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t, withRegisters)
		if _, err := w.deployWithoutData("v1", 1); err != nil {
			t.Fatal(err)
		}
		network := new(unreliableTable)
		cutOffBy(network)(&w.cfg)
		old, err := w.startOtherHost(persisttest.NewFiles()).deployWithoutData("v1", 1)
		if err != nil {
			t.Fatal(err)
		}
		network.down.Store(true)
		mustCall(t, old, "key")
		time.Sleep(project.LookAgain)
		expectRefusal(t, old, client.CodeBusy, "key")
		network.down.Store(false)
		time.Sleep(site.Pulse)
		mustCall(t, old, "key")

		network.down.Store(true)
		if _, err := w.deployWithoutData("v2", 2); err != nil {
			t.Fatal(err)
		}
		for range 3 {
			time.Sleep(project.LookAgain)
			expectRefusal(t, old, client.CodeBusy, "key")
			expectRefusal(t, old, client.CodeBusy, "key") // the host's cached result must refuse too
		}
		network.down.Store(false)
		time.Sleep(site.Pulse)
		expectRefusal(t, old, client.CodeElsewhere, "key")
	})
}

// A project without data still has a store, which holds the owner's log. Logging a call during a cluster outage stops that store,
// because it cannot update its rollback register. The project must serve again when the cluster is back.
func TestProjectWithoutDataOutlivesItsStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := new(unreliableTable)
		w := newLocalTestHost(t, withRegisters, cutOffBy(network))
		c := w.client("p", "v1")
		if _, err := c.DeployWith(t.Context(), w.owner, "p", []byte("v1"), 1, client.Settings{Data: client.DataNone, Logs: client.LogsOwner}); err != nil {
			t.Fatal(err)
		}
		c.Target.TellOwner = true
		network.down.Store(true)
		mustCall(t, c, "echo")
		time.Sleep(project.LookAgain)
		expectRefusal(t, c, client.CodeBusy, "echo")
		network.down.Store(false)
		time.Sleep(site.Pulse)
		mustCall(t, c, "echo")
	})
}

// The untrusted host withholds a deployment, and delivers it to another host after the owner has deployed newer code. The old code
// must not get the project key. Here "with a hole" stands for vulnerable code, and "mended" for its fix.
func TestWithheldDeploymentGetsNoKeyLater(t *testing.T) {
	w := newLocalTestHost(t, withRegisters)
	var other *testHost
	c := w.client("p", "with a hole")
	c.HTTP = &http.Client{Transport: transportFunc(func(r *http.Request) (*http.Response, error) {
		if r.Method != http.MethodPost {
			return handlerTransport{w.host.Handler()}.RoundTrip(r)
		}
		// The request waits here while the owner deploys the fix. The client then decrypts the other host's response.
		w.deploy("p", "mended", 2)
		mustCall(t, w.client("p", "mended"), "key")
		other = w.startOtherHost(persisttest.NewFiles())
		return handlerTransport{other.host.Handler()}.RoundTrip(r)
	})}
	if _, err := c.DeployWith(t.Context(), w.owner, "p", []byte("with a hole"), 1, storesNothing); !errors.Is(err, client.ErrElsewhere) {
		t.Fatalf("deliver the withheld deployment to another host: %v, want ErrElsewhere", err)
	}
	_, err := other.client("p", "with a hole").Call(t.Context(), "key", args())
	if _, refused := errors.AsType[*client.CallError](err); !refused {
		t.Errorf("ask the withheld code for the project key: %v, want a refusal", err)
	}
}

// An asynchronous call runs once, even if the untrusted host advances the clock until the result expires, restarts the runtime,
// and replays the request.
func TestAsyncCallRunsOnceDespiteClockJumps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		w := newLocalTestHost(t, withRegisters, func(c *Config) {
			c.Clock = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		})
		w.deploy("p", "v1", 1)
		c := w.client("p", "v1")
		c.Target.Registered = true
		c.HTTP = &http.Client{Transport: replayAfterRestart(t, w, func() {
			synctest.Wait() // the call has run
			ahead.Store(int64(records.ResultsKept + time.Hour))
			w.host.pool.Worker.Wake(wire.ProjectID(w.projectID("p"))) // as a schedule does, or any call that uses kv
			synctest.Wait()
		})}
		began := time.Now()
		_, err := c.Start(t.Context(), "add", args("paid"))
		took := time.Since(began)
		synctest.Wait()
		if got := mustCall(t, w.client("p", "v1"), "get", "paid"); got != `"x"` {
			t.Errorf(`one Start, which returned %v after %v, has left %s, want "x"`, err, took, got)
		}
	})
}
