package node

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// If two nodes have connections for all workloads, as limits.md advises, the loss of a follower locks out no busy client.
func TestBusyClientsFitIntoTheRemainingNodes(t *testing.T) {
	testtier.Long(t)
	for name, noMembers := range map[string]bool{"clients that stay at home": true, "default clients": false} {
		t.Run(name, func(t *testing.T) {
			inFakeTime(t, func(t *testing.T) { loseFollowerUnderBusyClients(t, noMembers) })
		})
	}
}

func startLimitedNodes(t *testing.T, limit int) *site {
	s := newSite(t)
	for i, slot := range []string{"a", "b", "c"} {
		cfg := s.nodeConfig(slot, s.launchEnclave("machine-"+slot, nodeImage))
		cfg.Limits.ConnectionsPerAddress = limit
		if i == 0 {
			s.configureGenesis(&cfg)
		}
		s.awaitReady(s.runNewNode(cfg))
	}
	return s
}

func loseFollowerUnderBusyClients(t *testing.T, noMembers bool) {
	const clients, limit = 48, 24
	s := startLimitedNodes(t, limit)
	attester := s.attesterFor(s.launchEnclave("machine-app", appImage))
	var all []*client.Client
	for range clients {
		c := mustOpenClient(t, client.Config{
			ClusterID: s.pins.ClusterID, Endpoints: s.apiEndpoints(), Root: s.world.Root(), Net: s.dialNode, Attest: attester, NoMembers: noMembers,
		})
		s.mustGetKey(c)
		all = append(all, c)
	}

	// keepBusy returns how many clients got no key at all.
	keepBusy := func(duration, pause time.Duration) int64 {
		end := time.Now().Add(duration)
		ctx, cancel := context.WithDeadline(t.Context(), end.Add(time.Second))
		defer cancel()
		var running sync.WaitGroup
		var lockedOut atomic.Int64
		for _, c := range all {
			running.Go(func() {
				served := false
				for ; time.Now().Before(end); time.Sleep(pause) {
					_, _, err := c.Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true})
					served = served || err == nil
				}
				if !served {
					lockedOut.Add(1)
				}
			})
		}
		running.Wait()
		return lockedOut.Load()
	}
	keepBusy(7*time.Second, 100*time.Millisecond)
	s.nodes[2].Close()
	if n := keepBusy(20*time.Second, 400*time.Millisecond); n > 0 {
		t.Errorf("%d of %d clients got no key for 20 s, although each of two nodes accepts %d; want none", n, clients, limit)
	}
}

// openConn counts itself as open until it is closed.
type openConn struct {
	net.Conn
	noteClosed func()
}

func (c openConn) Close() error {
	c.noteClosed()
	return c.Conn.Close()
}

// A leader accepts a secondary connection while it has spare capacity, and closes it when other clients need that.
func TestLeaderShedsSecondaryConnections(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		const limit = 4
		s := startLimitedNodes(t, limit)
		leader, follower := s.apiEndpoints()[0], s.apiEndpoints()[1]
		config := client.Config{
			ClusterID: s.pins.ClusterID, Root: s.world.Root(),
			Attest: s.attesterFor(s.launchEnclave("machine-app", appImage)),
		}
		var atLeader atomic.Int64
		config.Endpoints = []string{follower}
		config.Net = func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := s.dialNode(ctx, network, addr)
			if err != nil || addr != leader {
				return conn, err
			}
			atLeader.Add(1)
			return openConn{conn, sync.OnceFunc(func() { atLeader.Add(-1) })}, nil
		}
		busy := mustOpenClient(t, config)
		getKeys := func(n int, want int64) {
			t.Helper()
			for range n {
				s.mustGetKey(busy)
				time.Sleep(250 * time.Millisecond)
			}
			if got := atLeader.Load(); got != want {
				t.Fatalf("the busy client has %d connections to the leader, want %d", got, want)
			}
		}
		getKeys(64, 1)

		// These clients mark no request, like those of earlier releases.
		config.Endpoints = []string{leader}
		config.Net = s.dialNode
		config.NoMembers = true
		s.mustGetKey(mustOpenClient(t, config))
		getKeys(1, 1) // exactly half of the limit
		s.mustGetKey(mustOpenClient(t, config))
		getKeys(2, 0)
		s.mustGetKey(mustOpenClient(t, config))
		s.mustGetKey(mustOpenClient(t, config))
	})
}

func mustOpenClient(t *testing.T, config client.Config) *client.Client {
	t.Helper()
	c, err := client.New(config)
	if err != nil {
		t.Fatalf("open a client: %v", err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}
