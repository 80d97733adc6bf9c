package agent_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

var secretNames = []string{"a", "b", "c"}

func withIdleAgent(t *testing.T, test func(*testing.T, *agenttest.Fake, *agent.Agent)) {
	synctest.Test(t, func(t *testing.T) {
		cluster := agenttest.NewFake()
		for _, name := range secretNames {
			cluster.Put(name, "old")
		}
		cfg := cluster.Config()
		cfg.Offline, cfg.Log = agent.DefaultOffline, slog.New(slog.DiscardHandler)
		a := agenttest.Must(agent.New(t.Context(), cfg))(t)
		go a.Run(t.Context(), nil, func() error { return nil })
		test(t, cluster, a)
	})
}

func TestSecretsAreReleasedOnceADay(t *testing.T) {
	testtier.Long(t)
	withIdleAgent(t, func(t *testing.T, cluster *agenttest.Fake, a *agent.Agent) {
		for range (48*time.Hour - time.Minute) / (10 * time.Second) {
			for _, name := range secretNames {
				agenttest.Must(a.Secret(t.Context(), name))(t)
			}
			time.Sleep(10 * time.Second)
		}
		if s := cluster.Change(nil); s.Reads != 6 {
			t.Errorf("%d key releases in two days, want 6", s.Reads)
		}
	})
}

func TestOnePollShowsEveryChange(t *testing.T) {
	withIdleAgent(t, func(t *testing.T, cluster *agenttest.Fake, a *agent.Agent) {
		expect := func(wait time.Duration, name, value string, wantErr error, reads int) {
			t.Helper()
			time.Sleep(wait)
			before := cluster.Change(nil).Reads
			s, err := a.Secret(t.Context(), name)
			got := cluster.Change(nil).Reads - before
			if !errors.Is(err, wantErr) {
				t.Errorf("Secret(%s): %v, want %v", name, err, wantErr)
			}
			if err == nil && string(s.Value) != value {
				t.Errorf("Secret(%s) = %q, want %q", name, s.Value, value)
			}
			if got != reads {
				t.Errorf("Secret(%s) caused %d reads, want %d", name, got, reads)
			}
		}
		const poll = 5 * time.Second
		for _, name := range secretNames {
			expect(0, name, "old", nil, 1)
		}
		expect(time.Hour, "a", "old", nil, 0)
		if s := cluster.Change(nil); s.Polls+s.Lists > 750 {
			t.Errorf("%d polls and %d lists in an hour; want at most 750 together", s.Polls, s.Lists)
		}
		cluster.Put("a", "new")
		cluster.Put("b", "")
		expect(poll, "a", "new", nil, 1)
		expect(0, "b", "", agent.ErrNotFound, 1)
		expect(0, "c", "old", nil, 0)
		cluster.Change(func(s *agenttest.FakeState) { s.Epoch++ })
		expect(poll, "c", "old", nil, 1)
		cluster.Change(func(s *agenttest.FakeState) {
			s.Unconfirmed, s.ReadErr = true, api.NewProblem(api.CodeUnconfirmed, "lost")
		})
		expect(poll, "c", "", agent.ErrUnconfirmed, 1)
		cluster.Change(func(s *agenttest.FakeState) { s.Unconfirmed, s.ReadErr = false, nil })
		expect(poll, "c", "old", nil, 1)

		// An outage must not bring back a secret that was deleted long before.
		cluster.Put("c", "")
		time.Sleep(time.Hour)
		cluster.Change(func(s *agenttest.FakeState) { s.Err = agenttest.ErrAway })
		expect(time.Minute, "c", "", agent.ErrAway, 0)

		cluster.Change(func(s *agenttest.FakeState) { s.Err = nil })
		expect(poll, "a", "new", nil, 1)
		cluster.Change(func(s *agenttest.FakeState) { s.Err = agenttest.ErrShutOut })
		expect(poll, "a", "", agent.ErrRefused, 0)
	})
}

func TestTagsOfARealNode(t *testing.T) {
	testtier.Long(t)
	cluster := agenttest.NewCluster(t)
	guest := cluster.Guest("shop", "1h")
	cluster.Guest("other", "1h")
	var last api.Changes
	for i, step := range []struct {
		do              func()
		secrets, bundle bool
	}{
		{func() {}, true, true},
		{func() { cluster.Put("shop", "a", "1") }, true, false},
		{func() { cluster.Put("other", "a", "1") }, false, false},
		{func() { cluster.Put("shop", "a", "2") }, true, false},
		{func() { cluster.Put("shop", "a", "") }, true, false},
		{cluster.Recover, true, true},
	} {
		step.do()
		reply := agenttest.Must(guest.Cluster.Poll(t.Context()))(t)
		if now := reply.Changes; (now.Secrets != last.Secrets) != step.secrets || (now.Bundle != last.Bundle) != step.bundle || reply.Members == "" {
			t.Errorf("step %d: %+v after %+v, with the members %q; want a new tag for secrets: %t, for the bundle: %t", i, now, last, reply.Members, step.secrets, step.bundle)
		}
		last = reply.Changes
	}
}

// delayedCluster delays the replies to its first polls by a minute each.
type delayedCluster struct {
	agent.Cluster
	slowPolls int
}

func (c *delayedCluster) Poll(ctx context.Context) (api.HoldReply, error) {
	reply, err := c.Cluster.Poll(ctx)
	if c.slowPolls > 0 {
		c.slowPolls--
		time.Sleep(time.Minute)
	}
	return reply, err
}

func TestDelayedReplyDoesNotExtendTheFirstAdmission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := agenttest.NewFake().Config()
		cfg.Cluster = &delayedCluster{Cluster: cfg.Cluster, slowPolls: 2}
		cfg.Offline = 2 * time.Minute
		a := agenttest.Must(agent.New(t.Context(), cfg))(t)
		if err := a.Status(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute + time.Second)
		if err := a.Status(); !errors.Is(err, agent.ErrAway) {
			t.Errorf("two minutes after the poll began: %v, want ErrAway", err)
		}
	})
}

func TestDelayedReplyAtBootLeavesTheAgentServing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := agenttest.NewFake().Config()
		cfg.Cluster = &delayedCluster{Cluster: cfg.Cluster, slowPolls: 1}
		cfg.Offline = agent.MinOffline
		a := agenttest.Must(agent.New(t.Context(), cfg))(t)
		if err := a.Status(); err != nil {
			t.Error(err)
		}
	})
}
