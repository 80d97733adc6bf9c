package node

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// overloadedConn delays each write while slow is set, as the queue of an overloaded node would.
type overloadedConn struct {
	net.Conn
	slow *atomic.Bool
}

func (c overloadedConn) Write(p []byte) (int, error) {
	if c.slow.Load() {
		time.Sleep(1200 * time.Millisecond)
	}
	return c.Conn.Write(p)
}

// While all nodes are slow, a client does not begin and abandon a handshake for each call.
func TestSlowClusterGetsFewHandshakes(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		const calls = 40
		s := newSite(t)
		s.startNodes("a", "b", "c")
		var slow atomic.Bool
		var dials atomic.Int64
		c, err := client.New(client.Config{
			ClusterID: s.pins.ClusterID, Endpoints: s.apiEndpoints(), Root: s.world.Root(), NoMembers: true,
			Attest: s.attesterFor(s.launchEnclave("machine-app", appImage)),
			Net: func(ctx context.Context, network, addr string) (net.Conn, error) {
				dials.Add(1)
				conn, err := s.dialNode(ctx, network, addr)
				if err != nil {
					return nil, err
				}
				return overloadedConn{conn, &slow}, nil
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		s.mustGetKey(c)
		dials.Store(0)
		slow.Store(true)
		defer slow.Store(false)
		for range calls {
			s.mustGetKey(c)
		}
		if n := dials.Load(); n > calls/4 {
			t.Errorf("%d calls opened %d connections, want at most %d", calls, n, calls/4)
		}
	})
}

// A client that can reach only a load balancer keeps using it when the node behind it stops.
// A firewall drops packets to the nodes' own addresses. The balancer is perfect, and the cluster keeps its leader.
func TestClientBehindALoadBalancer(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		const balancer = "balancer.example:7201"
		s := newSite(t)
		nodes := s.startNodes("a", "b", "c")
		var backend atomic.Pointer[runningNode]
		backend.Store(nodes[1])
		c, err := client.New(client.Config{
			ClusterID: s.pins.ClusterID, Endpoints: []string{balancer}, Root: s.world.Root(),
			Attest: s.attesterFor(s.launchEnclave("machine-app", appImage)),
			Net: func(ctx context.Context, network, addr string) (net.Conn, error) {
				if addr != balancer {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return s.dialNode(ctx, network, backend.Load().APIAddr())
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		s.mustGetKey(c)
		time.Sleep(2 * time.Second) // the client learns the members

		nodes[1].Close()
		time.AfterFunc(100*time.Millisecond, func() { backend.Store(nodes[2]) }) // the balancer's health check
		began := time.Now()
		failed := 0
		for ; failed < 20; failed++ {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			_, _, err := c.Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true})
			cancel()
			if err == nil {
				break
			}
		}
		if took := time.Since(began); took > 3*time.Second {
			t.Errorf("the balancer worked again after 0.1 s, but the next key came after %v and %d failed calls; want at most 3 s", took, failed)
		}
	})
}
