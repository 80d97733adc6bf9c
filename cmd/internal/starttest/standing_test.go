//go:build linux

package starttest

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// A probe returns what a workload tells its owner about the cluster.
type probe func() string

const isReady = "is ready"

// runningWorkloads has a function for each kind of workload. It passes a probe to started, and runs until ctx ends.
var runningWorkloads = [...]struct {
	name string
	run  func(ctx context.Context, s *site, started func(probe)) error
}{{"program", runProgram}, {"agent", runAgent}, {"app", runSealingApp}, {"function host", runFunctionHost}, {"disk", runDiskCommands}}

var clusterStates = map[string]struct {
	moreNodes []string
	cause     func(*site, *agenttest.Cluster)
	want      [len(runningWorkloads)]string
}{
	"revoked": {
		cause: func(_ *site, c *agenttest.Cluster) { c.Revoke("orders") },
		want:  [...]string{"access denied", `"denied"`, "not ready: admission", "not ready: admission", "revoked"},
	},
	"closed": {
		cause: func(_ *site, c *agenttest.Cluster) { c.LoseAndClose(func() {}) },
		want:  [...]string{"awaits its repair", `"unconfirmed"`, "not ready: repair", "not ready: repair", "claviger repair"},
	},
	"unconfirmed": { // only sealing, key names and new disks wait for the confirmation
		cause: func(s *site, c *agenttest.Cluster) {
			c.Lose(func() {})
			const pollingWorkloads = 4
			s.awaitText("the log", fmt.Sprint(pollingWorkloads), func() string {
				return fmt.Sprint(strings.Count(s.log.String(), "the policy awaits its repair after a restore"))
			})
		},
		want: [...]string{"awaits its repair", `"unconfirmed"`, isReady, isReady, "claviger repair"},
	},
	"silent": {
		cause: func(_ *site, c *agenttest.Cluster) { c.Stop() },
		want:  [...]string{"is unavailable", `"unavailable"`, "not ready: cluster", "not ready: cluster", "did not answer"},
	},
	"no quorum": {
		moreNodes: []string{"b", "c"},
		cause: func(s *site, _ *agenttest.Cluster) {
			s.check(s.cluster.Kill("b"))
			s.check(s.cluster.Kill("c"))
		},
		want: [...]string{"is unavailable", `"unavailable"`, "not ready: quorum", "not ready: quorum", "did not answer"},
	},
}

func TestEveryWorkloadNamesEveryStateOfItsCluster(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	var states sync.WaitGroup // they mostly wait, so they all run at once
	for name, state := range clusterStates {
		states.Go(func() {
			t.Run(name, func(t *testing.T) {
				s, cluster := newHealthySite(t, state.moreNodes...)
				var probes []probe
				for _, w := range runningWorkloads {
					p := s.keepRunning(w.name, w.run)
					s.awaitText(w.name, isReady, p)
					probes = append(probes, p)
				}
				state.cause(s, cluster)
				for i, w := range runningWorkloads {
					s.awaitText(w.name, state.want[i], probes[i])
				}
			})
		})
	}
	states.Wait()
}

// keepRunning starts a workload, which runs until the test ends.
func (s *site) keepRunning(name string, run func(context.Context, *site, func(probe)) error) probe {
	started := make(chan probe, 1)
	ended := make(chan error, 1)
	var running sync.WaitGroup
	running.Go(func() { ended <- run(s.t.Context(), s, func(p probe) { started <- p }) })
	s.t.Cleanup(running.Wait)
	select {
	case p := <-started:
		return p
	case err := <-ended:
		s.t.Fatalf("%s has ended with %v:\n%s", name, err, s.log)
		return nil
	}
}

func (s *site) awaitText(name, want string, p probe) {
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute) // only ends a test that fails
	defer cancel()
	for got := p(); !strings.Contains(got, want); got = p() {
		if pause.For(ctx, 500*time.Millisecond) != nil {
			s.t.Errorf("%s says %q, want %q", name, got, want)
			return
		}
	}
}

func describeReadiness(err error) string {
	if err == nil {
		return isReady
	}
	return err.Error()
}

func runProgram(ctx context.Context, s *site, started func(probe)) error {
	keys, err := s.openProgram(ctx)
	if err != nil {
		return err
	}
	started(func() string { return describeReadiness(keys.Ready()) })
	<-ctx.Done()
	return keys.Close()
}

func runSealingApp(ctx context.Context, s *site, started func(probe)) error {
	return s.runApp(ctx, func(ctx context.Context, a *app.App) error {
		if _, err := a.Seal(ctx, nil, nil); err != nil {
			return err
		}
		started(func() string { return describeReadiness(a.Ready()) })
		return nil
	})
}

func runFunctionHost(ctx context.Context, s *site, started func(probe)) error {
	return s.runFunctionHost(ctx, func(host *fnd.Service) {
		admin := host.Admin()
		started(func() string {
			reply := httptest.NewRecorder()
			admin.ServeHTTP(reply, httptest.NewRequest(http.MethodGet, "/readyz", nil))
			return describeReply(reply.Result())
		})
		<-ctx.Done()
	})
}

func runAgent(ctx context.Context, s *site, started func(probe)) error {
	address := harness.Address(s.t)
	tokenFile := filepath.Join(s.dir, "token")
	started(func() string {
		token, _ := os.ReadFile(tokenFile) // it is missing until the agent serves
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/v1/claviger/ready/orders", nil)
		if err != nil {
			return err.Error()
		}
		request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
		reply, err := http.DefaultClient.Do(request)
		if err != nil {
			return err.Error()
		}
		return describeReply(reply)
	})
	return s.runGuestCommand(ctx, "agent", "--listen", address, "--token-file", tokenFile)
}

func describeReply(reply *http.Response) string {
	defer reply.Body.Close()
	if reply.StatusCode == http.StatusOK {
		return isReady
	}
	body, _ := io.ReadAll(reply.Body) // a part of it says enough
	return string(body)
}

// runDiskCommands runs a command for each probe, because such a command ends once it has its key.
func runDiskCommands(ctx context.Context, s *site, started func(probe)) error {
	started(func() string {
		log := &causeLog{seen: make(chan struct{})}
		if s.runGuestCommandWithLog(ctx, log, "disk", "format", "--no-integrity-unsafe", "--timeout", "3s", s.newDisk(), "data") == nil {
			return isReady
		}
		return log.String()
	})
	<-ctx.Done()
	return nil
}
