package connect

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/claviger/claviger/internal/platform/addressbook"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// ErrOtherCluster means that the cluster file was replaced while a server was running.
var ErrOtherCluster = errors.New("the cluster file now pins another cluster; if you mean to use that one, start this command again")

// Memory keeps what a server has learned about its cluster. Each View has a new client, so without it a host could lead the
// server back to an ended epoch or a revoked node, and the server would lose a cluster whose nodes were all replaced.
// It is safe for concurrent use. A nil Memory remembers nothing.
type Memory struct {
	mu         sync.Mutex
	cluster    api.ID
	epoch      uint64
	nodePolicy uint64   // the highest version in that epoch; a recovery can fall back to an earlier one
	members    []string // API addresses
}

// applyTo makes a target require the remembered cluster and epoch, and adds the members' addresses to its own.
func (m *Memory) applyTo(t *Target) error {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.cluster.IsZero() && m.cluster != t.File.ClusterID {
		return ErrOtherCluster
	}
	if m.epoch > t.minEpoch {
		t.minEpoch, t.epochSource = m.epoch, ""
	}
	endpoints := slices.Clone(t.File.Endpoints)
	for _, address := range m.members {
		if !slices.Contains(endpoints, address) && len(endpoints) < client.MaxEndpoints {
			endpoints = append(endpoints, address)
		}
	}
	t.File.Endpoints = endpoints
	return nil
}

// requireNodePolicy opens the view again if its member knows only an older node policy than the remembered one. After an
// error, the view's client is closed.
func (m *Memory) requireNodePolicy(ctx context.Context, v *View) error {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	epoch, version := m.epoch, m.nodePolicy
	m.mu.Unlock()
	if v.Client.Epoch() > epoch || v.Client.NodePolicy() >= version {
		return nil
	}
	v.Client.Close()
	return v.open(ctx, version)
}

func (m *Memory) learnFrom(v *View) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	epoch := v.Client.Epoch()
	if epoch < m.epoch {
		return // a concurrent request has seen a recovery
	}
	if epoch > m.epoch {
		m.epoch, m.nodePolicy = epoch, 0
	}
	m.cluster = v.Target.File.ClusterID
	m.nodePolicy = max(m.nodePolicy, v.Client.NodePolicy())
	if leaderIndex(v.Now) < 0 {
		return // the member may be cut off, and have an old list
	}
	var addresses []string
	for _, member := range v.Now.Members {
		addresses = append(addresses, member.APIAddr)
	}
	// If no member has an address that is in use, the cluster is behind a tunnel or a load balancer. The members' own addresses
	// are then probably unreachable, and would only delay each request.
	inUse := func(address string) bool { return slices.Contains(v.Target.File.Endpoints, address) }
	if slices.ContainsFunc(addresses, inUse) {
		m.members = addressbook.Clean(addresses)
	}
}
