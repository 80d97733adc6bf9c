package hosts

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/integration/internal/benchtest"
)

// BenchmarkCostOfHosts measures the cost of calls with one, two and four function hosts. All processes share one machine, so compare the
// processor time rather than the rate.
//
//	go test -v ./integration/hosts -run '^$' -bench CostOfHosts -benchtime 1x
func BenchmarkCostOfHosts(t *testing.B) {
	for _, n := range []int{1, 2, 4} {
		s := startFunctionSite(t, n, false)
		for _, kind := range []struct {
			name, function string
			projects       int
		}{{"no kv", "nothing", 1}, {"reads", "ticks", 1}, {"changes one project", "tick", 1}, {"changes eight projects", "tick", 8}} {
			s.measureCost(t, n, kind.name, kind.function, kind.projects)
		}
		s.end()
	}
}

const costCallers = 8

// measureCost deploys projects, calls one function of them concurrently, and logs the rate and the processor time for each call.
func (s *functionSite) measureCost(t testing.TB, hosts int, name, function string, projects int) {
	t.Helper()
	_, owner, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	var clients []*client.Client
	for i := range projects {
		project := fmt.Sprintf("cost-%d", i)
		c := &client.Client{Endpoint: "http://site", HTTP: &http.Client{Transport: s.balancer, Timeout: time.Minute}, Target: s.projectTarget(t, owner, project)}
		if _, err := c.DeployWith(t.Context(), owner, project, []byte(callsLedger), 1, client.Settings{}); err != nil {
			t.Fatal(err)
		}
		clients = append(clients, c)
	}
	args, _ := json.Marshal([]any{})
	call := func(c *client.Client, until time.Time, done *atomic.Int64) {
		for time.Now().Before(until) {
			if _, err := c.Call(context.Background(), function, args); err != nil {
				t.Error(err)
				return
			}
			done.Add(1)
		}
	}
	run := func(last time.Duration) int64 {
		var done atomic.Int64
		var calling sync.WaitGroup
		until := time.Now().Add(last)
		for i := range costCallers {
			calling.Go(func() { call(clients[i%projects], until, &done) })
		}
		calling.Wait()
		return done.Load()
	}
	run(*hostsTime / 4) // every host opens the projects
	before, began := s.hostsCPUTime(t), time.Now()
	calls := run(*hostsTime)
	took := time.Since(began)
	t.Logf("%d hosts, %-22s %6.0f calls/s, %.2f ms of the hosts' processor time for each", hosts, name+":", float64(calls)/took.Seconds(),
		float64((s.hostsCPUTime(t)-before).Microseconds())/1000/float64(max(1, calls)))
}

// hostsCPUTime returns the processor time that all hosts have taken.
func (s *functionSite) hostsCPUTime(t testing.TB) (all time.Duration) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, pid := range s.pids {
		all += benchtest.CPUTime(t, pid)
	}
	return all
}
