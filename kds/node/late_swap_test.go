package node

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/kds/client"
)

// keptRequest simulates a host that delays a request. Once keeping is set, it stores the next write, and drops all later ones.
type keptRequest struct {
	net.Conn
	mu      sync.Mutex
	keeping bool
	kept    []byte
}

func (c *keptRequest) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.keeping {
		return c.Conn.Write(b)
	}
	if c.kept == nil {
		c.kept = append(c.kept, b...)
	}
	return len(b), nil
}

// A conflict promises that a swap will never take effect. Here node c's host delays a swap to version 3, and the client repeats it at another
// node while the register is still at 1. The host delivers it once the register is at 2. If it takes effect then, the client must not have
// reported a conflict.
func TestASwapThatGotAConflictNeverHappens(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		nodes := s.startNodes("a", "b", "c")
		var toC *keptRequest
		c, err := client.New(client.Config{ClusterID: s.pins.ClusterID, Endpoints: s.apiEndpoints(), NoMembers: true, Root: s.world.Root(),
			Attest: s.attesterFor(s.launchEnclave("machine-app", appImage)),
			Net: func(ctx context.Context, kind, addr string) (net.Conn, error) {
				if addr != nodes[2].APIAddr() && toC == nil { // forces the client to begin at node c
					return nil, errors.New("not yet")
				}
				conn, err := s.dialNode(ctx, kind, addr)
				if err == nil && addr == nodes[2].APIAddr() {
					toC = &keptRequest{Conn: conn}
					conn = toC
				}
				return conn, err
			}})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		early, other := s.appRegister(c, "db"), s.appRegister(s.newAppClient(nodes[0].APIAddr()), "db")
		if err := early.Swap(t.Context(), 1, [32]byte{1}); err != nil {
			t.Fatal(err)
		}
		toC.mu.Lock()
		toC.keeping = true
		toC.mu.Unlock()

		told := early.Swap(t.Context(), 3, [32]byte{0xee}) // too early, for example after a swap to 2 whose outcome is unknown
		if err := other.Swap(t.Context(), 2, [32]byte{2}); err != nil {
			t.Fatal(err)
		}
		toC.mu.Lock()
		_, err = toC.Conn.Write(toC.kept)
		toC.mu.Unlock()
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		version, digest, err := other.Read(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if errors.Is(told, persist.ErrConflict) && version == 3 {
			t.Errorf("the swap was told %q, and now the register holds it: version %d, digest %x", told, version, digest[:1])
		}
	})
}
