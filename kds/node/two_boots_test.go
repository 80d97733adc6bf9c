package node

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// hiddenFromPeers is the network of a boot whose host blocks its outgoing connections.
type hiddenFromPeers struct {
	network
	cut *atomic.Bool
}

func (h hiddenFromPeers) DialContext(ctx context.Context, kind, addr string) (net.Conn, error) {
	if h.cut.Load() {
		return nil, errCut
	}
	return h.network.DialContext(ctx, kind, addr)
}

// clockAtEvidence simulates a host that sets its node's clock an hour ahead when the client sends its evidence, which the host recognises by
// its size.
type clockAtEvidence struct {
	net.Conn
	clock *offsetClock
}

func (c clockAtEvidence) Write(b []byte) (int, error) {
	if len(b) > 4<<10 {
		c.clock.by.Store(int64(time.Hour))
	}
	return c.Conn.Write(b)
}

// Two boots of one slot belong to one host. A client must not count their refusals as a quorum and give up.
func TestTwoBootsOfOneSlotAreNoMajority(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		l := newRecoverySite(t)
		l.bootstrapCluster("a", "b")
		var cut atomic.Bool
		clocks := map[string]*offsetClock{} // of the host's boots, by API address
		boot := func(hidden bool) *runningNode {
			cfg, clock := l.nodeConfig("c", l.launchEnclave("machine-c", nodeImage)), &offsetClock{}
			cfg.Clock = clock.now
			if hidden {
				cfg.network = hiddenFromPeers{cfg.network, &cut}
			}
			n := l.runNewNode(cfg)
			l.awaitReady(n)
			clocks[n.APIAddr()] = clock
			return n
		}
		old := boot(true)
		configured, members := l.apiEndpoints(), filepath.Join(t.TempDir(), "members.json")

		// start runs an app that requests one key. With hiccup, connecting to a and b takes 5 seconds, and c's boots get a wrong clock during
		// the handshake.
		start := func(hiccup bool) error {
			c, err := client.New(client.Config{ClusterID: l.pins.ClusterID, Endpoints: configured, MembersFile: members, Root: l.world.Root(),
				Attest: l.attesterFor(l.launchEnclave("machine-app", appImage)),
				Net: func(ctx context.Context, kind, addr string) (net.Conn, error) {
					clock := clocks[addr]
					if hiccup && clock == nil {
						time.Sleep(5 * time.Second)
					}
					conn, err := l.dialNode(ctx, kind, addr)
					if err == nil && hiccup && clock != nil {
						clock.by.Store(0)
						conn = clockAtEvidence{conn, clock}
					}
					return conn, err
				}})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, _, err = c.Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true})
			for _, clock := range clocks {
				clock.by.Store(0)
			}
			return err
		}
		if err := errors.Join(start(false), start(true)); err != nil {
			t.Fatalf("control, with one boot: %v", err)
		}

		// The host starts a second boot at another address, and keeps the first one from hearing of it.
		cut.Store(true)
		l.net.isolateNodes(old)
		boot(false)
		if err := start(false); err != nil { // the app learns the new address
			t.Fatalf("control, without a hiccup: %v", err)
		}
		if err := start(true); err != nil {
			t.Errorf("key request while two healthy nodes are slow and one host's boots refuse: %v, want no error", err)
		}
	})
}
