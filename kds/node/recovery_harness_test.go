package node

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/raftstore"
)

// recoverySite is a cluster for recovery tests. Two of its three operators must sign, and two of their shares decrypt the root
// secrets.
type recoverySite struct {
	*site
	keys   []ed25519.PrivateKey
	shares []kds.Share
	net    *raftNetwork
	// firmware is what the operators accept when they verify a recovering node, and exceptions are signed with its terms.
	firmware   api.AcceptedFirmware
	exceptions *api.Exceptions
	// archive makes the nodes' archives; nil means files
	archive func(string, raftstore.ServerID) (raftstore.Archive, error)
}

func newRecoverySite(t *testing.T) *recoverySite {
	l := &recoverySite{site: newSite(t), net: &raftNetwork{cut: map[raftstore.ServerID]bool{}}}
	for i := range 3 {
		seed := make([]byte, ed25519.SeedSize)
		seed[0] = byte(i + 1)
		l.keys = append(l.keys, ed25519.NewKeyFromSeed(seed))
	}
	l.tune = l.net.attachNode
	return l
}

// bootstrapCluster bootstraps the cluster in the first slot, and lets the other slots join.
func (l *recoverySite) bootstrapCluster(slots ...string) []*runningNode {
	l.t.Helper()
	for i, slot := range slots {
		cfg := l.nodeConfig(slot, l.launchEnclave("machine-"+slot, nodeImage))
		cfg.Archive = l.archive
		if i == 0 {
			l.configureGenesisWithShares(&cfg)
		}
		l.awaitReady(l.runNewNode(cfg))
	}
	return l.nodes
}

func (l *recoverySite) configureGenesisWithShares(cfg *Config) {
	l.configureGenesis(cfg)
	g := cfg.Genesis
	g.Operators = api.Operators{Threshold: 2}
	for _, k := range l.keys {
		g.Operators.Keys = append(g.Operators.Keys, k.Public().(ed25519.PublicKey))
	}
	g.Approve = ApproveWith(l.world.Root(), l.now, l.keys[0], l.keys[1])
	g.Shares = func(shares []kds.Share) error { l.shares = shares; return nil }
}

// crashAll closes every node, as a loss of power would, and forgets them.
func (l *recoverySite) crashAll() []*runningNode {
	dead := l.nodes
	for _, n := range dead {
		n.Close()
	}
	l.nodes = nil
	return dead
}

func archiveDir(n *runningNode) string { return filepath.Join(n.cfg.DataDir, n.ServerID().String()) }

// recoveryFromDisks returns a recovery from the disks of dead nodes. The first two operators return their shares, and declare all servers
// destroyed.
func (l *recoverySite) recoveryFromDisks(dead []*runningNode) *Recovery {
	r := &Recovery{Manifest: l.pins.Manifest, IdentityKey: l.pins.IdentityKey}
	for _, n := range dead {
		r.Archives = append(r.Archives, archiveDir(n))
		r.Wrapped = append(r.Wrapped, wrappedOf(n))
		finals, _ := filepath.Glob(filepath.Join(n.cfg.DataDir, FinalFile(api.ID(n.ServerID()))))
		r.Finals = append(r.Finals, finals...)
	}
	r.Shares = l.returnShares(l.shares[:2]...)
	r.Approve = l.approveNewest(nil)
	return r
}

// wrappedOf returns the path of the file with the node's current wrapped roots.
func wrappedOf(n *runningNode) string {
	ids := n.replica.secrets.GenerationIDs()
	return filepath.Join(n.cfg.DataDir, WrappedFile(uint64(len(ids)), ids[len(ids)-1]))
}

// returnShares returns a callback that verifies the request and encrypts the shares to it. It gives up after a refusal.
func (l *recoverySite) returnShares(shares ...kds.Share) func(context.Context, *RecoveryRequest, error) ([]SealedShare, error) {
	return func(_ context.Context, r *RecoveryRequest, refused error) ([]SealedShare, error) {
		if refused != nil {
			return nil, errOperator
		}
		v, err := attest.NewVerifier(attest.Config{Root: l.world.Root()})
		if err != nil {
			return nil, err
		}
		if _, err := r.Verify(Judge{Verifier: v, Now: l.now(), Firmware: l.firmware}); err != nil {
			return nil, err
		}
		return sealShares(r, shares...)
	}
}

func sealShares(r *RecoveryRequest, shares ...kds.Share) (out []SealedShare, err error) {
	info, err := r.ShareInfo()
	if err != nil {
		return nil, err
	}
	for _, s := range shares {
		sealed, err := s.Seal(r.HPKEKey, info)
		if err != nil {
			return nil, err
		}
		out = append(out, SealedShare{sealed})
	}
	return out, nil
}

// approveNewest returns a callback that signs for the newest archive, after change has edited the statement. It gives up after a
// refusal.
func (l *recoverySite) approveNewest(change func(*RecoveryReport, *api.RecoveryStatement)) func(context.Context, *RecoveryReport, error) (*RecoveryApprovals, error) {
	return func(_ context.Context, r *RecoveryReport, refused error) (*RecoveryApprovals, error) {
		if refused != nil {
			return nil, errOperator
		}
		s := l.statementForNewest(r)
		if change != nil {
			change(r, s)
		}
		return l.signRecovery(s, l.keys[:2]...)
	}
}

// statementForNewest continues the newest archive and calls every server destroyed. Like the command, it accepts the loss
// that is assumed without a planned stop, but not one that the report names.
func (l *recoverySite) statementForNewest(r *RecoveryReport) *api.RecoveryStatement {
	s := &api.RecoveryStatement{Label: api.RecoveryLabel, ClusterID: l.pins.ClusterID, Epoch: 2, Enclave: r.Enclave}
	if a := r.Archive(r.Newest); a != nil {
		s.Epoch, s.Generation, s.Source = a.Epoch+1, a.Generation+1, a.Source()
		s.Accept = api.AcceptSentence(false, !a.Final && a.Leaves == "")
	}
	for _, o := range r.Servers {
		s.Old = append(s.Old, api.OldServer{Slot: o.Slot, ServerID: o.ServerID, Fate: api.FateDestroyed})
	}
	slices.SortFunc(s.Old, func(a, b api.OldServer) int { return slices.Compare(a.ServerID[:], b.ServerID[:]) })
	return s
}

func (l *recoverySite) signRecovery(s *api.RecoveryStatement, keys ...ed25519.PrivateKey) (*RecoveryApprovals, error) {
	raw, err := s.Marshal()
	if err != nil {
		return nil, err
	}
	return &RecoveryApprovals{Statement: raw, Approvals: api.Approve(raw, keys...)}, nil
}

// recoverOn runs a recovering boot on the machine of a slot.
func (l *recoverySite) recoverOn(slot string, r *Recovery) *runningNode {
	l.t.Helper()
	return l.runNewNode(l.recoverConfig(slot, r))
}

func (l *recoverySite) recoverConfig(slot string, r *Recovery) Config {
	cfg := l.nodeConfig(slot, l.launchEnclave("machine-"+slot, nodeImage))
	cfg.Join, cfg.Recovery = nil, r
	return cfg
}

// refusedRecovery runs a recovery that must fail, and returns its error.
func (l *recoverySite) refusedRecovery(slot string, r *Recovery) error {
	l.t.Helper()
	return l.runRefusedNode(l.recoverConfig(slot, r))
}

// keyOf asks for the key of a generation; 0 is the current one.
func (l *recoverySite) keyOf(c *client.Client, generation uint64) ([]byte, api.KeyReply) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), waitTimeout)
	defer cancel()
	req := api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}
	if generation > 0 {
		req.Version = api.Version{Generation: generation, Counter: 1}
	}
	k, reply, err := c.Key(ctx, req)
	if err != nil {
		l.t.Fatalf("key of generation %d: %v", generation, err)
	}
	return k.Reveal(), reply
}

func (l *recoverySite) writeTempJSON(name string, v any) string {
	l.t.Helper()
	raw, err := json.Marshal(v)
	if err != nil {
		l.t.Fatal(err)
	}
	path := filepath.Join(l.t.TempDir(), name)
	if err := os.WriteFile(path, raw, 0o600); err != nil {
		l.t.Fatal(err)
	}
	return path
}

// copyDir replaces the directory to with a copy of from, as a host does in a rollback.
func copyDir(t *testing.T, from, to string) {
	t.Helper()
	if err := os.RemoveAll(to); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(to, os.DirFS(from)); err != nil {
		t.Fatal(err)
	}
}

// awaitReplication waits until all nodes have applied what the leader has.
func (l *recoverySite) awaitReplication() {
	l.t.Helper()
	leader := l.awaitLeader()
	waitUntil(l.t, "all nodes have applied everything", func() bool {
		want := leader.replica.store.Load().AppliedIndex()
		return !slices.ContainsFunc(l.nodes, func(n *runningNode) bool { return n.replica.store.Load().AppliedIndex() < want })
	})
}

// raftNetwork can partition the nodes' Raft connections.
type raftNetwork struct {
	mu    sync.Mutex
	cut   map[raftstore.ServerID]bool
	conns []trackedRaftConn
}

type trackedRaftConn struct {
	net.Conn
	a, b raftstore.ServerID
}

func (f *raftNetwork) attachNode(n *Node) {
	open := n.openStore
	n.openStore = func(cfg raftstore.Config) (*raftstore.Store, error) {
		cfg.Dialer = partitionDialer{f, cfg.ID, cfg.Dialer}
		return open(cfg)
	}
}

type partitionDialer struct {
	f    *raftNetwork
	self raftstore.ServerID
	next raftstore.Dialer
}

var errCut = errors.New("the network is cut")

func (d partitionDialer) Dial(ctx context.Context, id raftstore.ServerID, addr string) (net.Conn, error) {
	if d.f.isCut(d.self, id) {
		return nil, errCut
	}
	c, err := d.next.Dial(ctx, id, addr)
	if err != nil {
		return nil, err
	}
	d.f.mu.Lock()
	defer d.f.mu.Unlock()
	if d.f.cut[d.self] != d.f.cut[id] {
		c.Close()
		return nil, errCut
	}
	d.f.conns = append(d.f.conns, trackedRaftConn{c, d.self, id})
	return c, nil
}

// isCut reports whether the partition separates two nodes.
func (f *raftNetwork) isCut(a, b raftstore.ServerID) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.cut[a] != f.cut[b]
}

// isolateNodes cuts these nodes off from the rest. They still reach each other.
func (f *raftNetwork) isolateNodes(nodes ...*runningNode) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, n := range nodes {
		f.cut[n.ServerID()] = true
	}
	for _, c := range f.conns {
		if f.cut[c.a] != f.cut[c.b] {
			c.Close()
		}
	}
}

// showReport logs a summary of the archives in a recovery report.
func showReport(t *testing.T, r *RecoveryReport) {
	t.Helper()
	list := slices.Clone(r.Archives)
	slices.SortFunc(list, func(a, b ArchiveReport) int { return cmp.Compare(a.Slot, b.Slot) })
	for _, a := range list {
		t.Logf("%-2s epoch %d index %d term %d log %d chain %.12s torn=%q problem=%q: %s", a.Slot, a.Epoch, a.Index, a.Term, a.LogSize, a.Chain, a.Torn, a.Problem, a.Verdict)
	}
}
