package node

import (
	"context"
	"crypto/ed25519"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// migrationSite is a cluster on VMs that a provider stops and moves. It records whether a workload was always served, and
// whether a person had to act.
type migrationSite struct {
	*recoverySite
	vms      []*migratingVM
	workload *client.Client
	down     []*runningNode // the boots that have stopped or crashed, whose disks a restore reads

	hadOutage    bool
	neededPerson bool
}

// migratingVM runs one node, and starts it again if it ends, as the node image does.
type migratingVM struct {
	enclave.TEE
	slot    string
	machine atomic.Pointer[sim.Enclave]
	actual  vmAddresses
	listed  vmAddresses  // in cluster.yaml, and so in the configuration of every node
	node    *runningNode // nil while the VM is off
}

type vmAddresses struct{ peer, api string }

func (v *migratingVM) Quote(ctx context.Context, data [enclave.ReportDataSize]byte) ([]byte, error) {
	return v.machine.Load().Quote(ctx, data)
}

// newMigrationSite starts a cluster with a join key. The VM of each slot runs on the machine of the same name.
func newMigrationSite(t *testing.T, slots ...string) *migrationSite {
	s := &migrationSite{recoverySite: newSurvivorSite(t)}
	s.openSlots = uint64(len(slots) - 1)
	for _, slot := range slots {
		v := &migratingVM{TEE: s.launchEnclave("machine-"+slot, nodeImage), slot: slot}
		s.vms = append(s.vms, v)
		s.place(slot, slot)
		v.actual = s.newAddresses()
		v.listed = v.actual
	}
	for i, v := range s.vms {
		cfg := s.configOf(v)
		if i == 0 {
			s.configureGenesisWithShares(&cfg)
		}
		v.node = s.runNewNode(cfg)
		s.awaitReady(v.node)
	}
	s.workload = s.newAppClient(s.apiEndpoints()...)
	raw, err := api.NewAdmin(s.pins.ClusterID, 1, 1, allowMoves(20))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.workload.Operate(t.Context(), api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, s.keys[:2]...)}); err != nil {
		t.Fatalf("allow the join key: %v", err)
	}
	return s
}

func (s *migrationSite) newAddresses() vmAddresses {
	return vmAddresses{peer: s.reserveAddress(), api: s.reserveAddress()}
}

func (s *migrationSite) vm(slot string) *migratingVM {
	return s.vms[slices.IndexFunc(s.vms, func(v *migratingVM) bool { return v.slot == slot })]
}

func (s *migrationSite) place(slot, machine string) {
	s.vm(slot).machine.Store(s.launchEnclave("machine-"+machine, nodeImage))
}

func (s *migrationSite) configOf(v *migratingVM) Config {
	cfg := s.nodeConfig(v.slot, v)
	cfg.PeerListen, cfg.APIListen = v.actual.peer, v.actual.api
	cfg.PeerAdvertise, cfg.APIAdvertise = v.listed.peer, v.listed.api
	cfg.JoinKey = func() (ed25519.PrivateKey, error) { return testJoinKey, nil }
	cfg.StopWait = testStopWait
	cfg.Join = nil
	for _, other := range s.vms {
		if other != v {
			cfg.Join = append(cfg.Join, other.listed.peer)
		}
	}
	return cfg
}

// stopVMs stops the nodes cleanly, in the same instant.
func (s *migrationSite) stopVMs(slots ...string) {
	s.stopAtOnce(s.takeNodes(slots)...)
	s.noteService(s.workload)
}

// rebootVMs stops the nodes in the same instant. Each returns on a new machine, half a minute after it has stopped.
func (s *migrationSite) rebootVMs(slots ...string) {
	var all sync.WaitGroup
	for i, n := range s.takeNodes(slots) {
		v := s.vm(slots[i])
		next := s.launchEnclave("machine-new-"+v.slot, nodeImage)
		all.Go(func() {
			n.stop()
			<-n.done
			v.machine.Store(next)
			time.Sleep(30 * time.Second)
			v.node = s.runNewNode(s.configOf(v))
		})
	}
	s.nodes = nil
	time.Sleep(15 * time.Second)
	s.noteService(s.workload)
	all.Wait()
	s.settle()
}

func (s *migrationSite) crashVMs(slots ...string) {
	s.crash(s.takeNodes(slots)...)
	s.noteService(s.workload)
}

func (s *migrationSite) takeNodes(slots []string) (nodes []*runningNode) {
	for _, slot := range slots {
		nodes = append(nodes, s.vm(slot).node)
		s.vm(slot).node = nil
	}
	s.down = append(s.down, nodes...)
	return nodes
}

// startVMs boots VMs on machines, each written as "slot:machine", and gives their nodes time to join.
func (s *migrationSite) startVMs(placements ...string) {
	for _, placement := range placements {
		slot, machine, _ := strings.Cut(placement, ":")
		s.place(slot, machine)
		s.boot(s.vm(slot), s.configOf(s.vm(slot)))
	}
	s.settle()
}

func (s *migrationSite) boot(v *migratingVM, cfg Config) {
	if v.node != nil {
		s.crash(v.node)
	}
	v.node = s.runNewNode(cfg)
}

// settle waits until all nodes vote, for at most half a minute.
func (s *migrationSite) settle() {
	for range 6 {
		time.Sleep(5 * time.Second)
		if s.allVote() {
			break
		}
		for _, v := range s.vms {
			if v.node != nil && len(v.node.done) > 0 {
				s.boot(v, s.configOf(v))
			}
		}
	}
}

func (s *migrationSite) allVote() bool {
	return !slices.ContainsFunc(s.vms, func(v *migratingVM) bool {
		return v.node == nil || v.node.checkReadiness(s.t.Context()) != nil
	})
}

// getsKey reports whether a workload gets its key within ten seconds.
func (s *migrationSite) getsKey(c *client.Client) bool {
	ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Second)
	defer cancel()
	_, _, err := c.Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true})
	if err != nil {
		s.t.Logf("no key: %v", err)
	}
	return err == nil
}

func (s *migrationSite) noteService(c *client.Client) {
	if !s.getsKey(c) {
		s.hadOutage = true
	}
}

// callPerson begins a step that somebody must take. It fails if the cluster has healed without that step.
func (s *migrationSite) callPerson() {
	s.t.Helper()
	if s.allVote() {
		s.t.Fatal("all nodes vote, so nobody has to act")
	}
	s.noteService(s.workload)
	s.neededPerson = true
}

// changeAddress restarts a VM at a new address. A person then corrects cluster.yaml, and applies it.
func (s *migrationSite) changeAddress(slot string) {
	v := s.vm(slot)
	s.stopVMs(slot)
	v.actual = s.newAddresses()
	s.startVMs(slot + ":new-" + slot)
	s.callPerson()
	v.listed = v.actual
	s.startVMs(slot + ":new-" + slot)
}

// restore has the operators recover the cluster on the VM of slot a, with a new join key.
func (s *migrationSite) restore(r *Recovery) {
	s.callPerson()
	s.withTerms(r, *allowMoves(20))
	v := s.vm("a")
	cfg := s.configOf(v)
	cfg.Join = nil
	cfg.Recovery = r
	s.boot(v, cfg)
	s.awaitReady(v.node)
	s.settle()
}
