package node

import (
	"context"
	"crypto/ed25519"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore"
)

// Only attested nodes of this cluster get the root secrets. Each joiner here is refused, and runRefusedNode checks that it
// received nothing.
func TestRootsAreForAdmittedNodesOnly(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	first := s.startNodes("a")[0]
	otherCode, debug := nodeImage, nodeImage
	otherCode.Version = "1-patched"
	debug.Debug = true
	revoked := s.launchEnclave("machine-revoked", nodeImage)
	revoked.Machine().Revoke()
	for name, c := range map[string]struct {
		slot   string
		tee    *sim.Enclave
		change func(*Config)
		want   string
	}{
		"another measurement":   {"b", s.launchEnclave("machine-b", otherCode), nil, "node policy"},
		"a debug enclave":       {"b", s.launchEnclave("machine-b", debug), nil, "debug"},
		"a revoked TCB":         {"b", s.launchEnclave("machine-tcb", nodeImage, sim.WithTCB(attest.StatusRevoked)), nil, "node policy"},
		"a revoked platform":    {"b", revoked, nil, "revoked"},
		"an app enclave":        {"b", s.launchEnclave("machine-b", appImage), nil, "node policy"},
		"the wrong cluster id":  {"b", s.launchEnclave("machine-b", nodeImage), func(c *Config) { c.ClusterID = api.ID{7} }, "another cluster"},
		"an epoch that is over": {"b", s.launchEnclave("machine-b", nodeImage), func(c *Config) { c.MinEpoch = 2 }, "epoch"},
	} {
		cfg := s.nodeConfig(c.slot, c.tee)
		if c.change != nil {
			c.change(&cfg)
		}
		err := s.runRefusedNode(cfg)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: refused with %v, want %q in it", name, err, c.want)
		}
	}
	// Another machine needs a ticket to take a member's slot. It gets nothing while it waits.
	unauthorized, err := New(s.nodeConfig("a", s.launchEnclave("machine-b", nodeImage)))
	if err != nil {
		t.Fatal(err)
	}
	defer unauthorized.Close()
	if err := s.requestAdmission(unauthorized, first); err == nil || !strings.Contains(err.Error(), "needs a ticket") {
		t.Errorf("a member's slot: %v, want an error with %q", err, "needs a ticket")
	}
	if unauthorized.replica.secrets != nil || unauthorized.replica.store.Load() != nil {
		t.Error("the boot without a ticket has secrets or a store")
	}
	if members, _ := first.replica.store.Load().Members(); len(members) != 1 {
		t.Errorf("the configuration has %d members, want 1", len(members))
	}
	if slots := first.replica.machine.View().Members; len(slots) != 1 {
		t.Errorf("the state has %d slots, want 1", len(slots))
	}
}

// A joiner refuses the members of another cluster, even if they run the same node code.
func TestJoinerRefusesForeignMembers(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		ours, theirs := newSite(t), newSite(t)
		ours.startNodes("a")
		evil := theirs.startNodes("a")[0]
		cfg := ours.nodeConfig("b", ours.launchEnclave("machine-b", nodeImage))
		cfg.Join = []string{evil.PeerAddr()}
		if err := ours.runRefusedNode(cfg); !errors.Is(err, ratls.ErrClusterID) {
			t.Errorf("a foreign cluster: %v, want ratls.ErrClusterID", err)
		}
		// The node still joins if a genuine member follows in its list of addresses.
		cfg = ours.nodeConfig("b", ours.launchEnclave("machine-b", nodeImage))
		cfg.Join = append([]string{evil.PeerAddr()}, cfg.Join...)
		ours.awaitReady(ours.runNewNode(cfg))
	})
}

// dialRaft opens raft/1 to a node with the evidence given.
func dialRaft(ctx context.Context, s *site, to *runningNode, attest func(context.Context, [64]byte) (ratls.Evidence, error), b *boot) error {
	c, err := (&ratls.Dialer{Config: &ratls.Config{Protocols: []string{protocolRaft}, ClusterID: s.pins.ClusterID, Epoch: 1, Key: b.key,
		PeerKey: (*[32]byte)(&to.boot.id), Attest: attest}}).DialContext(ctx, "tcp", to.PeerAddr())
	if err == nil {
		c.Close()
	}
	return err
}

// Only members can open raft/1. Genuine node code is not enough, nor is another member's statement, a forged one or a superseded
// one.
func TestRaftChannelsAreForMembersOnly(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	nodes := s.startNodes("a", "b", "c")
	a, b := nodes[0], nodes[1]
	unauthorized, err := newBoot()
	if err != nil {
		t.Fatal(err)
	}
	cfg := s.nodeConfig("x", s.launchEnclave("machine-x", nodeImage))
	genuine := &prover{cfg: &cfg, quotes: newQuoteQueue(cfg.TEE, prometheus.NewRegistry())}
	with := func(attachment []byte) func(context.Context, [64]byte) (ratls.Evidence, error) {
		return func(ctx context.Context, rd [64]byte) (ratls.Evidence, error) {
			ev, err := genuine.proveForRoots(ctx, rd)
			ev.Attachment = attachment
			return ev, err
		}
	}
	forger := ed25519.NewKeyFromSeed(make([]byte, 32))
	forged, err := forgeMembership(b.replica.member.Load(), forger, unauthorized.id)
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		attach []byte
		want   string
	}{
		"no statement":                {nil, "not a member"},
		"another member's statement":  {b.replica.member.Load().statement, "another server's key"},
		"a forged identity key":       {forged, "cluster"},
		"garbage instead of CBOR":     {[]byte("garbage"), "not a member"},
		"a statement with a tail":     {append([]byte(nil), append(b.replica.member.Load().statement, 0)...), "not a member"},
		"an oversized statement":      {make([]byte, api.MaxStatement+1), "not a member"},
		"the manifest as a statement": {b.replica.member.Load().rawManifest, "not a member"},
	} {
		err := dialRaft(t.Context(), s, a, with(c.attach), unauthorized)
		if r, ok := errors.AsType[*ratls.RefusedError](err); !ok || !strings.Contains(r.Message, c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
	old := nodes[2]
	old.Close()
	s.nodes = nodes[:2]
	s.startNodes("c")
	waitUntil(t, "the older boot of slot c is out", func() bool {
		members, _ := a.replica.store.Load().Members()
		return !containsServer(members, old.ServerID())
	})
	err = dialRaft(t.Context(), s, a, with(old.replica.member.Load().statement), old.boot)
	if r, ok := errors.AsType[*ratls.RefusedError](err); !ok || r.Code != codeSuperseded {
		t.Errorf("a superseded incarnation: %v, want a refusal as superseded", err)
	}
	// Control: a current member is accepted, so the refusals above have no other cause.
	if err := dialRaft(t.Context(), s, a, b.prover.proveForRoots, b.boot); err != nil {
		t.Errorf("a member: %v, want no error", err)
	}
}

func forgeMembership(m *membership, key ed25519.PrivateKey, id raftstore.ServerID) ([]byte, error) {
	mm := m.Membership
	mm.ServerID = id
	sig, err := api.SignMembership(testSigner(key), mm)
	if err != nil {
		return nil, err
	}
	st := api.NodeStatement{Manifest: m.rawManifest, IdentityKey: key.Public().(ed25519.PublicKey), Membership: mm, Signature: sig}
	return st.Marshal()
}

type testSigner ed25519.PrivateKey

func (k testSigner) Public() ed25519.PublicKey {
	return ed25519.PrivateKey(k).Public().(ed25519.PublicKey)
}
func (k testSigner) Sign(message []byte) ([]byte, error) {
	return ed25519.Sign(ed25519.PrivateKey(k), message), nil
}

// A rolled-back disk has no effect on a restart, because a new boot reads no earlier archive.
func TestRolledBackDiskDoesNotAffectARestart(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startNodes("a", "b", "c")
	victim := s.nodes[2]
	dir := victim.cfg.DataDir
	victim.Close()
	archives := func() (names []string) {
		entries, err := os.ReadDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries { // leaves of the release log may be there, too
			if e.IsDir() && e.Name() != "leaves" {
				names = append(names, e.Name())
			}
		}
		return names
	}
	first := archives()
	if len(first) != 1 {
		t.Fatalf("the archives are %q, want one", first)
	}
	// The host swaps the archive for garbage and boots the machine on it.
	files, _ := filepath.Glob(filepath.Join(dir, first[0], "*"))
	for _, f := range files {
		if err := os.WriteFile(f, []byte("rolled back"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cfg := s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))
	cfg.DataDir = dir
	s.awaitReady(s.runNewNode(cfg))
	if second := archives(); len(second) != 2 {
		t.Errorf("archives after the second boot = %q, want one for each of the two boots", second)
	}
}

// A node bootstraps a cluster only with valid signatures from enough operators, and with a node policy that allows its own build and no debug
// enclaves.
func TestGenesisNeedsTheOperators(t *testing.T) {
	t.Parallel()
	unauthorized := ed25519.NewKeyFromSeed([]byte("a stranger's seed of 32 bytes!!!"))
	for name, c := range map[string]struct {
		change func(s *site, c *Config)
		want   error
	}{
		"they refuse": {func(_ *site, c *Config) {
			c.Genesis.Approve = func(context.Context, *Statement) ([]Approval, error) { return nil, errOperator }
		}, errOperator},
		"nobody signs": {func(_ *site, c *Config) {
			c.Genesis.Approve = func(context.Context, *Statement) ([]Approval, error) { return nil, nil }
		}, ErrApproval},
		"a non-operator signs": {func(s *site, c *Config) {
			c.Genesis.Approve = ApproveWith(s.world.Root(), time.Now, unauthorized)
		}, ErrApproval},
		"one operator signs twice for two": {func(s *site, c *Config) {
			c.Genesis.Operators.Threshold = 2
			c.Genesis.Operators.Keys = append(c.Genesis.Operators.Keys, unauthorized.Public().(ed25519.PublicKey))
			c.Genesis.Approve = ApproveWith(s.world.Root(), time.Now, s.operator, s.operator)
		}, ErrApproval},
		"a signature of something else": {func(s *site, c *Config) {
			c.Genesis.Approve = func(_ context.Context, st *Statement) ([]Approval, error) {
				return []Approval{{Key: s.operator.Public().(ed25519.PublicKey), Signature: ed25519.Sign(s.operator, st.Manifest)}}, nil
			}
		}, ErrApproval},
		"a policy for debug enclaves": {func(_ *site, c *Config) { c.Genesis.NodePolicy = []string{nodeImage.Constraint() + " SEC:INSECURE"} }, ErrConfig},
		"a policy that refuses us":    {func(_ *site, c *Config) { c.Genesis.NodePolicy = []string{appImage.Constraint()} }, ErrNodePolicy},
		"no policy":                   {func(_ *site, c *Config) { c.Genesis.NodePolicy = nil }, ErrConfig},
		"no operators":                {func(_ *site, c *Config) { c.Genesis.Operators = api.Operators{} }, ErrConfig},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
			s.configureGenesis(&cfg)
			c.change(s, &cfg)
			if err := s.runRefusedNode(cfg); !errors.Is(err, c.want) {
				t.Errorf("bootstrap: %v, want %v", err, c.want)
			}
			if !s.pins.ClusterID.IsZero() {
				t.Error("a cluster was bootstrapped despite the refusal")
			}
		})
	}
}

// Sign refuses a genesis statement with a replaced identity key, an unrelated quote or another root of trust.
func TestOperatorsVerifyTheStatement(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	s.configureGenesis(&cfg)
	var got Statement
	approve := cfg.Genesis.Approve
	cfg.Genesis.Approve = func(ctx context.Context, st *Statement) ([]Approval, error) { got = *st; return approve(ctx, st) }
	s.awaitReady(s.runNewNode(cfg))
	v, err := attest.NewVerifier(attest.Config{Root: s.world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	if m, err := got.Verify(v, time.Now()); err != nil || m.Name != "test" {
		t.Fatalf("the genuine statement: %v, want the manifest of the cluster \"test\"", err)
	}
	if id, err := got.ClusterID(); err != nil || id != s.pins.ClusterID {
		t.Fatalf("cluster id %s, %v, want %s", id, err, s.pins.ClusterID)
	}
	otherKey, otherQuote := got, got
	otherKey.IdentityKey = ed25519.NewKeyFromSeed(make([]byte, 32)).Public().(ed25519.PublicKey)
	quote, err := s.launchEnclave("machine-a", nodeImage).Quote(t.Context(), [64]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	otherQuote.Quote = quote
	otherWorld, err := attest.NewVerifier(attest.Config{Root: sim.NewWorld([32]byte{99}, nil).Root()})
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		st Statement
		v  *attest.Verifier
	}{"the host's identity key": {otherKey, v}, "a quote over something else": {otherQuote, v}, "another root of trust": {got, otherWorld}, "nothing": {Statement{}, v}} {
		if _, err := Sign(&c.st, c.v, time.Now(), s.operator); !errors.Is(err, ErrStatement) {
			t.Errorf("%s: %v, want ErrStatement", name, err)
		}
	}
}

func TestConfigDenies(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	good := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	good.ClusterID, good.Join = api.ID{1}, []string{"127.0.0.1:1"}
	for name, change := range map[string]func(*Config){
		"zero":                func(c *Config) { *c = Config{} },
		"no TEE":              func(c *Config) { c.TEE = nil },
		"no root":             func(c *Config) { c.Root = attest.Root{} },
		"bad slot":            func(c *Config) { c.Slot = "../x" },
		"no cluster":          func(c *Config) { c.ClusterID = api.ID{} },
		"genesis and cluster": func(c *Config) { c.Genesis = &Genesis{} },
		"no peers to join":    func(c *Config) { c.Join = nil },
		"bad address":         func(c *Config) { c.Join = []string{"nowhere"} },
		"no data":             func(c *Config) { c.DataDir = "" },
	} {
		cfg := good
		change(&cfg)
		if n, err := New(cfg); !errors.Is(err, ErrConfig) {
			t.Errorf("%s: %v, want ErrConfig", name, err)
			if n != nil {
				n.Close()
			}
		}
	}
}

// An approvals file is left from an earlier attempt. The node ignores it, and bootstraps once the operator has signed its new statement.
func TestApprovalsByFile(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	dir := t.TempDir()
	stale := filepath.Join(dir, ApprovalsFile)
	if err := os.WriteFile(stale, []byte("[]"), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	s.configureGenesis(&cfg)
	written := make(chan string, 1)
	cfg.Genesis.Approve = NewGenesisFiles(dir, func(path string) { written <- path }).Approve
	r := s.runNewNode(cfg)
	raw, err := os.ReadFile(<-written)
	if err != nil {
		t.Fatal(err)
	}
	if err := signFile(raw, stale, s); err != nil {
		t.Fatal(err)
	}
	s.awaitReady(r)
}

// A member on a revoked platform presents collateral from before the revocation. The joiner uses its own collateral source, and
// refuses it.
func TestJoinerRefusesARevokedMember(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startNodes("a")
	m, err := s.world.Machine("machine-a")
	if err != nil {
		t.Fatal(err)
	}
	m.Revoke()
	err = s.runRefusedNode(s.nodeConfig("b", s.launchEnclave("machine-b", nodeImage)))
	if !errors.Is(err, pck.ErrRevoked) {
		t.Errorf("a revoked member: %v, want pck.ErrRevoked", err)
	}
}

// A server has a genuine membership statement, but runs other code. The joiner checks its evidence against the node policy, and
// refuses it.
func TestJoinerRefusesAMemberOfOtherCode(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	a := s.startNodes("a")[0]
	evil, err := newBoot()
	if err != nil {
		t.Fatal(err)
	}
	statement, err := signMembership(a.replica.secrets, a.replica.member.Load().rawManifest, api.Membership{ClusterID: s.pins.ClusterID, Epoch: 1, Slot: "evil", Incarnation: 1, ServerID: evil.id})
	if err != nil {
		t.Fatal(err)
	}
	cfg := s.nodeConfig("evil", s.launchEnclave("machine-evil", appImage))
	p := &prover{cfg: &cfg, quotes: newQuoteQueue(cfg.TEE, prometheus.NewRegistry()), attachment: statement}
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan struct{}, 1)
	l := ratls.NewListener(inner, &ratls.Config{Protocols: []string{protocolJoin}, ClusterID: s.pins.ClusterID, Epoch: 1, Key: evil.key, Attest: p.proveForRoots})
	t.Cleanup(func() { l.Close() })
	go func() {
		if c, err := l.Accept(); err == nil {
			c.Close()
			served <- struct{}{}
		}
	}()
	join := s.nodeConfig("b", s.launchEnclave("machine-b", nodeImage))
	join.Join = []string{inner.Addr().String()}
	if err := s.runRefusedNode(join); !errors.Is(err, ErrNodePolicy) {
		t.Errorf("a member of other code: %v, want ErrNodePolicy", err)
	}
	select {
	case <-served:
		t.Error("the joiner completed a handshake with disallowed code")
	default:
	}
}

// The host routes one member's address to another genuine member. The dial must fail, or that member's answers would count for
// the first.
func TestAddressOfAnotherServer(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	nodes := s.startNodes("a", "b", "c")
	a, b, c := nodes[0], nodes[1], nodes[2]
	conn, err := a.peers.Dial(t.Context(), b.ServerID(), c.PeerAddr())
	if err == nil {
		conn.Close()
		t.Fatal("a channel to b ends at c")
	}
	if !errors.Is(err, ratls.ErrPeerKey) {
		t.Fatalf("refused for another reason: %v, want ratls.ErrPeerKey", err)
	}
	conn, err = a.peers.Dial(t.Context(), b.ServerID(), b.PeerAddr())
	if err != nil {
		t.Fatalf("b at its own address: %v", err)
	}
	conn.Close()
}
