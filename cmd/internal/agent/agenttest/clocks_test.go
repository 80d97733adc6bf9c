//go:build linux

package agenttest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/files"
	"github.com/claviger/claviger/cmd/internal/agent/renewal"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/node"
	"github.com/claviger/claviger/raftstore"
)

// skewedCluster is a cluster of three nodes, and an agent with --files. The agent connects first to node c, whose clock the test can set.
type skewedCluster struct {
	ahead   atomic.Int64 // a time.Duration
	dir     string
	running *Running
	other   *client.Client // the same guest, at the other two nodes
	policy  string
}

func startSkewedCluster(t *testing.T, lifetime string) *skewedCluster {
	s, c := &skewedCluster{dir: filepath.Join(Memory(t), "files")}, NewCluster(t)
	world := c.nodes.World
	if err := c.nodes.Start(t.Context(), "b"); err != nil {
		t.Fatal(err)
	}
	third := Must(node.New(node.Config{
		TEE: Must(Must(simworld.At(world, "kds-c", false))(t).Machine.Launch(simworld.NodeImage))(t), Root: world.Root(), Collateral: world.Collateral,
		Slot: "c", ClusterID: c.nodes.Pins.ClusterID, Join: []string{c.nodes.Node("a").PeerAddr(), c.nodes.Node("b").PeerAddr()},
		PeerListen: "127.0.0.1:0", APIListen: "127.0.0.1:0", AdminListen: "127.0.0.1:0", DataDir: t.TempDir(), Archive: simcluster.BoltArchive,
		Timeouts: raftstore.Timeouts{Heartbeat: 2 * time.Second, Election: 2 * time.Second, Lease: time.Second}, Logger: quiet,
		Clock: func() time.Time { return world.Now().Add(time.Duration(s.ahead.Load())) },
	}))(t)
	ended := make(chan error, 1)
	go func() { ended <- third.Run(context.Background()) }()
	select {
	case <-third.Ready():
	case err := <-ended:
		t.Fatal(err)
	}
	t.Cleanup(func() { third.Close(); <-ended })

	first := c.Guest("shop", lifetime)
	c.Put("shop", "db", "hunter2")
	s.other, s.policy = first.Client, first.Policy
	var all atomic.Bool
	tee := Must(Must(world.Machine("shop"))(t).Launch(sim.App("shop")))(t)
	guest := Must(client.New(client.Config{ClusterID: c.nodes.Pins.ClusterID, Endpoints: append(c.nodes.Endpoints(), third.APIAddr()), Root: world.Root(),
		Attest: simworld.Attest(world, tee), Net: func(ctx context.Context, network, address string) (net.Conn, error) {
			if address != third.APIAddr() && !all.Load() { // a client begins at a random node
				return nil, errors.New("not yet")
			}
			return new(net.Dialer).DialContext(ctx, network, address)
		}}))(t)
	t.Cleanup(func() { guest.Close() })
	cfg := agent.Config{Cluster: agent.Connected(guest, workloadkeys.New(guest, s.policy)), Client: guest, Policy: s.policy}
	s.running = Must(Start(t, cfg, files.NewDoor(new(renewal.Source)), "--files", s.dir))(t)
	all.Store(true)
	if err := s.checkFiles(); err != nil {
		t.Fatalf("control, with right clocks: %v", err)
	}
	return s
}

// checkFiles returns nil if the secret is there, and a peer with a right clock accepts the certificate.
func (s *skewedCluster) checkFiles() error {
	_, noSecret := os.Stat(s.dir + "/secrets/db")
	both, noKey := os.ReadFile(s.dir + "/tls/both.pem")
	bundle, noBundle := os.ReadFile(s.dir + "/tls/bundle.pem")
	if err := errors.Join(noSecret, noKey, noBundle); err != nil {
		return err
	}
	pair, err := tls.X509KeyPair(both, both)
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(bundle)
	_, err = pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: "shop.acme.test"})
	return err
}

// wantUsableFilesFor checks the files five times a second, and fails if they are ever unusable.
func (s *skewedCluster) wantUsableFilesFor(t *testing.T, d time.Duration) {
	var last error
	looks, bad := 0, 0
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		if looks++; s.checkFiles() != nil {
			bad++
		}
		last = s.checkFiles()
	}
	if _, err := s.other.Secret(t.Context(), s.policy, "db"); err != nil {
		t.Fatalf("control: the other nodes do not serve the guest: %v", err)
	}
	if bad > 0 {
		t.Errorf("the files were unusable in %d of %d checks, want none; last result: %v", bad, looks, last)
	}
}

func TestOneNodeWeeksAheadRemovesNoFiles(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := startSkewedCluster(t, "24h")
	s.ahead.Store(int64(60 * 24 * time.Hour))
	s.wantUsableFilesFor(t, 20*time.Second)
}

func TestOneNodeMinutesAheadGivesUsableCertificates(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := startSkewedCluster(t, "20s") // so that a renewal comes soon
	s.ahead.Store(int64(10 * time.Minute))
	s.wantUsableFilesFor(t, 16*time.Second)
}

// withFiles starts an agent with --files, and returns a function that waits until its files are gone.
func withFiles(t *testing.T, c *Cluster, name string) (awaitRemoval func() time.Duration) {
	cfg, dir := c.Guest(name, "1h"), filepath.Join(Memory(t), "files")
	c.Put(name, "db", "hunter2")
	Must(Start(t, cfg, files.NewDoor(new(renewal.Source)), "--files", dir))(t)
	return func() time.Duration {
		for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(20 * time.Millisecond) {
			_, noSecret := os.Stat(dir + "/secrets/db")
			if _, noKey := os.Stat(dir + "/tls/key.pem"); noSecret != nil && noKey != nil {
				return time.Since(began)
			}
		}
		t.Errorf("%s still has its files after a minute", name)
		return 0
	}
}

func TestRevokedBuildOrPlatformLosesItsFiles(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	c := NewCluster(t)
	shop, bank := withFiles(t, c, "shop"), withFiles(t, c, "bank")
	other := document("other", "1h")
	other.Policy = "acme/shop"
	c.Sign("shop", govern.Statement{Kind: govern.Change, Document: other})
	t.Log("after revoking the build:", shop())

	Must(c.nodes.World.Machine("bank"))(t).Revoke()
	cfg := c.Guest("news", "1h") // its evidence delivers the new revocation list
	if _, _, err := cfg.Client.Key(t.Context(), api.KeyRequest{Constraint: cfg.Policy, Name: "k", Purpose: "aes-256", Newest: true}); err != nil {
		t.Fatal(err)
	}
	t.Log("after a revocation:", bank())
}
