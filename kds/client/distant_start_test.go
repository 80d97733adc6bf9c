package client

import (
	"context"
	"net"
	"testing"
	"time"
)

// distantConn delays each answer to a write by a round trip.
type distantConn struct {
	net.Conn
	roundTrip time.Duration
	wrote     chan struct{}
}

func (c *distantConn) Write(b []byte) (int, error) {
	select {
	case c.wrote <- struct{}{}:
	default:
	}
	return c.Conn.Write(b)
}

func (c *distantConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err == nil && len(c.wrote) > 0 {
		<-c.wrote
		time.Sleep(c.roundTrip)
	}
	return n, err
}

// A workload whose healthy nodes are far away keeps its first connection, and does not repeat the handshake elsewhere.
func TestDistantStartKeepsItsConnection(t *testing.T) {
	const roundTrip = 220 * time.Millisecond
	inSite(t, func(s *site) {
		for _, addr := range threeNodes {
			s.startNode(addr)
		}
		defer time.Sleep(time.Minute) // other handshakes end
		c := s.newClient(threeNodes, func(c *Config) {
			c.NoMembers = true
			c.Net = func(ctx context.Context, network, addr string) (net.Conn, error) {
				time.Sleep(roundTrip)
				conn, err := s.net.dial(ctx, network, addr)
				return &distantConn{conn, roundTrip, make(chan struct{}, 1)}, err
			}
		})
		if _, _, err := c.Key(s.Context(), keyRequest); err != nil {
			s.Fatal(err)
		}
		began := time.Now()
		if _, _, err := c.Key(s.Context(), keyRequest); err != nil || time.Since(began) > 2*roundTrip {
			s.Errorf("the second key: got %v after %v, want a key after one round trip; dialed %v", err, time.Since(began), s.net.dialledAddresses())
		}
	})
}

// The node needs most of firstHedgeDelay for its answer, which leaves no time for the handshake's round trips.
func TestHandshakeDoesNotCountAgainstANode(t *testing.T) {
	const roundTrip = 200 * time.Millisecond
	inSite(t, func(s *site) {
		for _, addr := range threeNodes {
			s.startNode(addr).service.before = func(context.Context) error {
				time.Sleep(firstHedgeDelay / 2)
				return nil
			}
		}
		defer time.Sleep(time.Minute) // other handshakes end
		c := s.newClient(threeNodes, noMembers, func(c *Config) {
			c.Net = func(ctx context.Context, network, addr string) (net.Conn, error) {
				time.Sleep(roundTrip)
				conn, err := s.net.dial(ctx, network, addr)
				return &distantConn{conn, roundTrip, make(chan struct{}, 1)}, err
			}
		})
		if _, _, err := c.Key(s.Context(), keyRequest); err != nil {
			s.Fatal(err)
		}
		time.Sleep(time.Second)
		if dialed := s.net.dialledAddresses(); len(dialed) != 1 {
			s.Errorf("a start with three healthy nodes has dialed %v, want one node", dialed)
		}
	})
}
