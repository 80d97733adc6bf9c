package functions

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// testSite is several hosts that share one table, behind a round-robin load balancer. It embeds the first host.
type testSite struct {
	*testHost
	mu       sync.Mutex
	hosts    []*testHost // nil for a host that has stopped
	requests int
	cut      map[string]bool // hosts that others do not reach
}

func newSite(t testing.TB, hosts int, change ...func(*Config)) *testSite {
	t.Helper()
	s := &testSite{cut: map[string]bool{}}
	var mu sync.Mutex
	registers := map[client.ProjectID]persist.Register{}
	s.testHost = newLocalTestHost(t, append([]func(*Config){func(c *Config) {
		c.NoFreshnessUnsafe, c.Table, c.Peers, c.Address = false, new(persisttest.Table), peerTransport{s}, "http://host-0"
		c.Registers = func(id client.ProjectID) persist.Register {
			mu.Lock()
			defer mu.Unlock()
			if registers[id] == nil {
				registers[id] = new(persisttest.Register)
			}
			return registers[id]
		}
	}}, change...)...)
	s.hosts = []*testHost{s.testHost}
	for range hosts - 1 {
		s.addHost()
	}
	return s
}

// addHost adds a host.
func (s *testSite) addHost() *testHost {
	s.t.Helper()
	cfg := s.cfg
	s.mu.Lock()
	cfg.Files, cfg.Address = persisttest.NewFiles(), fmt.Sprintf("http://host-%d", len(s.hosts))
	s.mu.Unlock()
	w := &testHost{t: s.t, cfg: cfg, runner: s.runner, owner: s.owner, target: s.target}
	w.startHost()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hosts = append(s.hosts, w)
	return w
}

// startHost boots the first host again, while others may send it requests.
func (s *testSite) startHost() {
	s.t.Helper()
	next := *s.testHost
	next.startHost()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.testHost.host = next.host
}

// killHost stops a host as a crash would, without notifying the others.
func (s *testSite) killHost(i int) {
	s.mu.Lock()
	w := s.hosts[i]
	s.hosts[i] = nil
	s.mu.Unlock()
	w.host.shared.Load().Stop()
	w.host.pool.Worker.Close()
}

func (s *testSite) handlerOf(i int) http.Handler {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i >= len(s.hosts) || s.hosts[i] == nil {
		return nil
	}
	return s.hosts[i].host.Handler()
}

// RoundTrip implements http.RoundTripper for clients.
func (s *testSite) RoundTrip(r *http.Request) (*http.Response, error) {
	for {
		s.mu.Lock()
		s.requests++
		i := s.requests % len(s.hosts)
		s.mu.Unlock()
		if h := s.handlerOf(i); h != nil {
			return handlerTransport{h}.RoundTrip(r)
		}
	}
}

// peerTransport routes requests between the hosts of a site.
type peerTransport struct{ *testSite }

func (p peerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	var i int
	if _, err := fmt.Sscanf(r.URL.Host, "host-%d", &i); err != nil {
		return nil, err
	}
	p.mu.Lock()
	cut := p.cut[r.URL.Host]
	p.mu.Unlock()
	if h := p.handlerOf(i); h != nil && !cut {
		return handlerTransport{h}.RoundTrip(r)
	}
	return nil, errors.New("no route to host")
}

// balancedClient returns a client that goes through the load balancer.
func (s *testSite) balancedClient(project, code string) *client.Client {
	c := s.client(project, code)
	c.HTTP = &http.Client{Transport: s}
	return c
}

// deployNext deploys code under the project's next sequence number, and returns a load-balanced client of it.
func (s *testSite) deployNext(project, code string, settings client.Settings) *client.Client {
	s.t.Helper()
	c := s.balancedClient(project, code)
	d, err := c.DeployWith(s.t.Context(), s.owner, project, []byte(code), 1, settings)
	if errors.Is(err, client.ErrStaleSequence) {
		_, err = c.DeployWith(s.t.Context(), s.owner, project, []byte(code), d.Sequence+1, settings)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return c
}

// clientAt returns a client of one host.
func (s *testSite) clientAt(host int, project, code string) *client.Client {
	return s.hosts[host].client(project, code)
}

// partitionHosts keeps all hosts from reaching each other. Each then serves the requests that it gets, and gives its own sessions.
func (s *testSite) partitionHosts() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.hosts {
		s.cut[fmt.Sprint("host-", i)] = true
	}
}

// healPartition lets all hosts reach each other again. They notice it within a second.
func (s *testSite) healPartition() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.cut)
}

// ownerIndex returns the host that owns a project. The hosts must know each other.
func (s *testSite) ownerIndex(project string) int {
	return slices.IndexFunc(s.hosts, func(w *testHost) bool {
		return w != nil && w.host.pool.Site().Owns(wire.ProjectID(s.projectID(project)))
	})
}

// callAt makes a call that must succeed. This host runs it without relaying, even if another one owns the project.
func (w *testHost) callAt(project, code, function string, list ...string) string {
	w.t.Helper()
	c := w.client(project, code)
	sealed, opener := w.captureCall(c, function, list...)
	reply, err := w.host.Call(w.t.Context(), c.Target.Project, function, c.Target.Code, sealed)
	if err != nil {
		w.t.Fatal(err)
	}
	res, err := opener.OpenReply(reply)
	if err != nil {
		w.t.Fatalf("call %s%q on one host: %v", function, list, err)
	}
	return string(res.Value)
}

func (s *testSite) firstHost() *Host {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hosts[0].host
}

type transport func(*http.Request) (*http.Response, error)

func (f transport) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }
