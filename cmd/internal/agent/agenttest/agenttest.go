// Package agenttest runs endpoints of the agent in tests, against either a Fake, for testing/synctest, or a simulated Cluster.
package agenttest

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/internal/agent"
)

// Running is an agent that is ready.
type Running struct {
	Agent *agent.Agent
	// Stop ends the agent, and returns the error of Run. The test's end calls it too.
	Stop func() error

	mu  sync.Mutex
	log strings.Builder
}

func (r *Running) Write(line []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.log.Write(line)
}

// Log returns the agent's log so far.
func (r *Running) Log() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.log.String()
}

// Start runs an agent with one endpoint and its flags. It returns when the agent is ready, or has failed.
func Start(t testing.TB, cfg agent.Config, door agent.Door, args ...string) (*Running, error) {
	flags := pflag.NewFlagSet("agent", pflag.ContinueOnError)
	door.Register(flags)
	if err := flags.Parse(args); err != nil {
		return nil, err
	}
	if _, err := door.Wanted(); err != nil {
		return nil, err
	}
	r := new(Running)
	cfg.Offline, cfg.Log = agent.DefaultOffline, slog.New(slog.NewTextHandler(r, nil))
	a, err := agent.New(t.Context(), cfg)
	if err != nil {
		return nil, err
	}
	r.Agent = a
	ctx, cancel := context.WithCancel(t.Context())
	ready, ended := make(chan struct{}), make(chan error, 1)
	go func() { ended <- a.Run(ctx, []agent.Door{door}, func() error { close(ready); return nil }) }()
	select {
	case err := <-ended:
		cancel()
		return nil, err
	case <-ready:
	}
	r.Stop = sync.OnceValue(func() error { cancel(); return <-ended })
	t.Cleanup(func() {
		if err := r.Stop(); err != nil || t.Failed() {
			t.Errorf("the agent ended with %v, and its log is\n%s", err, r.Log())
		}
	})
	return r, nil
}

// Must stops a test at an error, as in Must(os.ReadFile(name))(t).
func Must[V any](value V, err error) func(testing.TB) V {
	return func(t testing.TB) V {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}
