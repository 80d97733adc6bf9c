package node

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/state"
)

// forkWithSecretsOf plays a broken node build. It runs the old image with a member's secrets, and begins a history of its own
// under the same cluster id.
func (s *site) forkWithSecretsOf(victim *runningNode) *site {
	s.t.Helper()
	must := func(err error) {
		s.t.Helper()
		if err != nil {
			s.t.Fatalf("start the broken node: %v", err)
		}
	}
	member := victim.replica.member.Load()
	raw, err := victim.replica.secrets.Reveal()
	must(err)
	stolen, err := kds.ParseSecrets(raw, member.identityKey)
	must(err)

	fork := newSite(s.t)
	fork.world = s.world
	fork.pins = s.pins
	cfg := fork.nodeConfig("broken", s.launchEnclave("machine-broken", nodeImage))
	cfg.Join = []string{victim.PeerAddr()} // it must name one, and never dials it
	n, err := New(cfg)
	must(err)
	n.life.running.Store(true)
	s.t.Cleanup(n.teardown)
	ctx := n.life.ctx
	self := api.Membership{ClusterID: member.ClusterID, Epoch: 1, Slot: cfg.Slot, Incarnation: 1, ServerID: n.replica.id}
	m, err := n.becomeFirstMember(stolen, member.rawManifest, self)
	must(err)
	ev, err := n.prover.proveForRoots(ctx, [64]byte{})
	must(err)
	genesis := &state.Genesis{Level: n.replica.level, Manifest: m.rawManifest, IdentityKey: m.identityKey, Epoch: 1, Generation: 1}
	must(n.beginEpochLog(ctx, m, ev, genesis))
	must(n.serveAPI())
	close(n.life.ready)
	fork.nodes = []*runningNode{{Node: n, slot: cfg.Slot}}
	return fork
}

// upgradeWith submits the operators' two node policies, and starts two nodes of the new image between them. It returns their addresses.
func (s *site) upgradeWith(allowNew, removeOld api.AdminRequest) (endpoints []string) {
	s.t.Helper()
	c := s.newAppClient(s.apiEndpoints()...)
	if _, err := c.Operate(s.t.Context(), allowNew); err != nil {
		s.t.Fatalf("allow the new build: %v", err)
	}
	for _, slot := range []string{"b", "c"} {
		s.awaitReady(s.runNewNode(s.nodeConfig(slot, s.launchEnclave("machine-"+slot, newImage()))))
	}
	if _, err := c.Operate(s.t.Context(), removeOld); err != nil {
		s.t.Fatalf("remove the old build: %v", err)
	}
	old := s.nodes[0]
	s.nodes = s.nodes[1:]
	for _, n := range s.nodes {
		waitUntil(s.t, "the old build has left", func() bool { return !n.replica.inConfiguration(old.replica.id) })
	}
	return s.apiEndpoints()
}

// rebuiltWorkload returns a client whose measured cluster file has a minimum for the node policy.
func (s *site) rebuiltWorkload(minNodePolicy uint64, endpoints ...string) *client.Client {
	s.t.Helper()
	c, err := client.New(client.Config{
		ClusterID: s.pins.ClusterID, MinNodePolicy: minNodePolicy, Endpoints: endpoints, Root: s.world.Root(), Net: s.dialNode,
		Attest: s.attesterFor(s.launchEnclave("machine-app", appImage)),
	})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { c.Close() })
	return c
}

func viewThrough(t *testing.T, c *client.Client) (api.Cluster, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	return c.Cluster(ctx)
}

// This test records a limit. A broken build hands its own history to genuine nodes of the new build, whose minimums are the
// host's settings. A rebuilt workload accepts those nodes. Only a workload that pins a new cluster refuses them.
func TestBrokenBuildDeceivesRebuiltWorkloads(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		fork := s.forkWithSecretsOf(s.startNodes("a")[0])
		signed := func(sequence uint64, body api.AdminBody) api.AdminRequest {
			raw, err := api.NewAdmin(s.pins.ClusterID, 1, sequence, body)
			if err != nil {
				t.Fatal(err)
			}
			return api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, s.operator)}
		}
		allowNew, removeOld := signed(1, policyChange(1, nodeImage, newImage())), signed(2, policyChange(2, newImage()))
		genuine := s.rebuiltWorkload(3, s.upgradeWith(allowNew, removeOld)...)
		s.mustOperate(genuine, &api.LeaveOnStop{}) // stands for any later change, such as a revocation

		if _, err := viewThrough(t, s.rebuiltWorkload(3, fork.apiEndpoints()...)); !errors.Is(err, client.ErrNodePolicy) {
			t.Fatalf("a rebuilt workload at the broken node itself: %v, want ErrNodePolicy", err)
		}
		fedNodes := fork.upgradeWith(allowNew, removeOld)
		deceived := s.rebuiltWorkload(3, fedNodes...)
		fork.mustGetKey(deceived)
		shown, err := viewThrough(t, deceived)
		if err != nil {
			t.Fatalf("a rebuilt workload at the nodes that the broken one has admitted: %v; if this is fixed, correct the threat model", err)
		}
		if current := s.awaitLeader().replica.view().Sequence; shown.AdminSequence >= current {
			t.Errorf("the workload sees statement %d, want a history without the cluster's statement %d", shown.AdminSequence, current)
		}

		next := newSite(t)
		next.world = s.world
		next.policy = []string{newImage().Constraint()}
		cfg := next.nodeConfig("a", next.launchEnclave("machine-next", newImage()))
		next.configureGenesis(&cfg)
		next.awaitReady(next.runNewNode(cfg))
		next.mustGetKey(next.rebuiltWorkload(1, next.apiEndpoints()...))
		if _, err := viewThrough(t, next.rebuiltWorkload(1, fedNodes...)); !errors.Is(err, ratls.ErrClusterID) {
			t.Errorf("a workload of a new cluster at those nodes: %v, want ErrClusterID", err)
		}
	})
}
