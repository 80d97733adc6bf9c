package node

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// signAdmin reads the cluster's sequence number, and signs the next operator statement.
func (s *site) signAdmin(c *client.Client, body api.AdminBody) api.AdminRequest {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), waitTimeout)
	defer cancel()
	now, err := c.Cluster(ctx)
	if err != nil {
		s.t.Fatalf("looking at the cluster: %v", err)
	}
	raw, err := api.NewAdmin(now.ClusterID, now.Epoch, now.AdminSequence+1, body)
	if err != nil {
		s.t.Fatal(err)
	}
	return api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, s.operator)}
}

// mustOperate signs and submits an operator statement.
func (s *site) mustOperate(c *client.Client, body api.AdminBody) api.AdminReply {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), waitTimeout)
	defer cancel()
	// What one node shows may be a moment behind what another has accepted.
	for {
		reply, err := c.Operate(ctx, s.signAdmin(c, body))
		if err != nil && strings.Contains(err.Error(), "at stage sequence") {
			time.Sleep(20 * time.Millisecond)
			continue
		}
		if err != nil {
			s.t.Fatalf("%s: %v", body.AdminKind(), err)
		}
		return reply
	}
}

func policyChange(parent uint64, images ...sim.Image) *api.NodePolicyChange {
	c := &api.NodePolicyChange{Parent: parent}
	for _, i := range images {
		c.Constraints = append(c.Constraints, i.Constraint())
	}
	slices.Sort(c.Constraints)
	return c
}

// restartNode starts another boot of a node's slot at its addresses.
func (s *site) restartNode(old *runningNode, image sim.Image) *runningNode {
	s.t.Helper()
	cfg := s.nodeConfig(old.slot, s.launchEnclave("machine-"+old.slot, image))
	cfg.PeerListen, cfg.APIListen = old.PeerAddr(), old.APIAddr()
	cfg.Join = slices.DeleteFunc(cfg.Join, func(a string) bool { return a == old.PeerAddr() })
	s.mu.Lock()
	s.nodes = slices.DeleteFunc(s.nodes, func(n *runningNode) bool { return n == old })
	s.mu.Unlock()
	r := s.runNewNode(cfg)
	s.awaitReady(r)
	return r
}

// load requests keys continuously until stop is called.
type load struct {
	constraint     string
	stop           func()
	sent, failed   atomic.Int64
	longest        atomic.Int64 // nanoseconds from one answer to the next, over all clients
	last           atomic.Int64
	longestRequest atomic.Int64
	firstFailure   atomic.Pointer[error]
}

// newLoad starts apps that request keys continuously. wait is the timeout of each request.
func newLoad(t *testing.T, s *site, clients int, wait time.Duration) *load {
	t.Helper()
	return newLoadOf(t, s, appImage.Constraint(), clients, wait)
}

func newLoadOf(t *testing.T, s *site, constraint string, clients int, wait time.Duration) *load {
	t.Helper()
	l := &load{constraint: constraint}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{}, clients)
	l.last.Store(time.Now().UnixNano())
	for range clients {
		c := s.newAppClient(s.apiEndpoints()...)
		go func() {
			defer func() { done <- struct{}{} }()
			for ctx.Err() == nil {
				l.requestKey(ctx, c, wait)
			}
		}()
	}
	l.stop = func() {
		cancel()
		for range clients {
			<-done
		}
	}
	return l
}

func (l *load) requestKey(ctx context.Context, c *client.Client, wait time.Duration) {
	limited, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	start := time.Now()
	k, _, err := c.Key(limited, api.KeyRequest{Constraint: l.constraint, Name: "db", Purpose: "aes-256", Newest: true})
	k.Destroy()
	if ctx.Err() != nil {
		return // cut off by the end of the test, not by the cluster
	}
	l.sent.Add(1)
	if err != nil {
		l.failed.Add(1)
		l.firstFailure.CompareAndSwap(nil, &err)
		return
	}
	now := time.Now()
	storeMax(&l.longest, now.UnixNano()-l.last.Swap(now.UnixNano()))
	storeMax(&l.longestRequest, int64(now.Sub(start)))
}

func storeMax(v *atomic.Int64, to int64) {
	for old := v.Load(); to > old && !v.CompareAndSwap(old, to); old = v.Load() {
	}
}
