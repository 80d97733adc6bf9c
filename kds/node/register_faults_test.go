package node

import (
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/client"
)

var (
	pauseSeeds = flag.Int("pauses.seeds", 2, "how many histories of a register are checked")
	pauseFirst = flag.Int("pauses.first", 0, "the first of their seeds")
)

// lateNetwork delivers every byte, some of them late.
type lateNetwork struct {
	inner, pairs *faulttest.Network
	mu           sync.Mutex
	owner        map[string]string    // slots by address
	until        map[string]time.Time // by "to a", "from a", "api to a" and "api from a"
}

func (n *lateNetwork) delayLinks(d time.Duration, what ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, w := range what {
		n.until[w] = time.Now().Add(d)
	}
}

func (n *lateNetwork) awaitLinks(what ...string) {
	for _, w := range what {
		n.mu.Lock()
		d := time.Until(n.until[w])
		n.mu.Unlock()
		time.Sleep(d)
	}
	time.Sleep(5 * time.Millisecond)
}

// dialFrom connects a slot, or a client if from is empty.
func (n *lateNetwork) dialFrom(ctx context.Context, from, addr string) (net.Conn, error) {
	far, err := n.inner.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	to := n.owner[addr]
	l, _ := n.pairs.Listen("127.0.0.1:0")
	n.mu.Unlock()
	defer l.Close()
	near, _ := n.pairs.DialContext(context.Background(), "tcp", l.Addr().String())
	middle, _ := l.Accept()
	pump := func(src, dst net.Conn, gates ...string) {
		defer dst.Close()
		for b := make([]byte, 32<<10); ; {
			k, err := src.Read(b)
			n.awaitLinks(gates...)
			if _, lost := dst.Write(b[:k]); err != nil || lost != nil {
				return
			}
		}
	}
	if from == "" {
		go pump(middle, far, "api to "+to)
		go pump(far, middle, "api from "+to)
	} else {
		go pump(middle, far, "from "+from, "to "+to)
		go pump(far, middle, "from "+to, "to "+from)
	}
	return near, nil
}

type lateNetworkOf struct {
	*lateNetwork
	slot string
}

func (n lateNetworkOf) Listen(addr string) (net.Listener, error) { return n.inner.Listen(addr) }
func (n lateNetworkOf) DialContext(ctx context.Context, _, addr string) (net.Conn, error) {
	return n.dialFrom(ctx, n.slot, addr)
}

// Reads and swaps of a rollback register are linearizable while nodes pause for up to 20 seconds, requests are delayed, and
// clients ask two nodes.
func TestSwapsHaveOneOrderThroughPauses(t *testing.T) {
	testtier.Long(t)
	for seed := *pauseFirst; seed < *pauseFirst+*pauseSeeds; seed++ {
		var history faulttest.History
		var late, swapped, conflicts, unknown, outcomes atomic.Int64
		var terms uint64
		inFakeTime(t, func(t *testing.T) {
			s := newSite(t)
			links := &lateNetwork{inner: s.memory, pairs: new(faulttest.Network), owner: map[string]string{}, until: map[string]time.Time{}}
			for i, slot := range []string{"a", "b", "c"} {
				cfg := s.nodeConfig(slot, s.launchEnclave("machine-"+slot, nodeImage))
				links.mu.Lock()
				links.owner[cfg.PeerListen], links.owner[cfg.APIListen], cfg.network = slot, slot, lateNetworkOf{links, slot}
				links.mu.Unlock()
				if i == 0 {
					s.configureGenesis(&cfg)
				}
				s.awaitReady(s.runNewNode(cfg))
			}
			end := time.Now().Add(3 * time.Minute)
			var users sync.WaitGroup
			for id := range 5 {
				c, err := client.New(client.Config{ClusterID: s.pins.ClusterID, Endpoints: s.apiEndpoints(), Root: s.world.Root(),
					Attest: s.attesterFor(s.launchEnclave("machine-app", appImage)), Net: lateNetworkOf{links, ""}.DialContext})
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				r, random := s.appRegister(c, "db"), rand.New(rand.NewPCG(uint64(seed), uint64(id)))
				users.Go(func() {
					var known cell // a value that the register has had
					for i := 1; time.Now().Before(end); i++ {
						time.Sleep(time.Duration(random.IntN(600)) * time.Millisecond)
						in := cell{}
						if random.IntN(2) == 0 {
							in = cell{swaps: true, version: known.version + 1}
							if seed%2 == 1 { // some swaps come too early
								in.version += uint64(random.IntN(4))
							}
							binary.BigEndian.PutUint64(in.digest[:], uint64(id<<32|i))
						}
						ctx, cancel := context.WithTimeout(t.Context(), []time.Duration{1500 * time.Millisecond, 40 * time.Second, 40 * time.Second}[random.IntN(3)])
						op, began, seen := porcupine.Operation{ClientId: id, Input: in, Call: history.Tick()}, time.Now(), cell{}
						out := readOrSwap(ctx, r, in, &seen)
						op.Output, op.Return = out, history.Tick()
						cancel()
						if time.Since(began) > time.Second {
							late.Add(1)
						}
						switch {
						case out.err == nil && in.swaps:
							known.version = in.version
							swapped.Add(1)
						case out.err == nil:
							known = out.at
						case errors.Is(out.err, persist.ErrConflict):
							conflicts.Add(1)
						case !in.swaps:
							continue
						case errors.Is(out.err, client.ErrOutcome):
							outcomes.Add(1)
							op.Return = math.MaxInt64 // an unknown outcome: the swap may take effect at any later time
						default:
							unknown.Add(1)
							op.Return = math.MaxInt64
						}
						history.Add(op)
					}
				})
			}
			// Meanwhile, delay some links of a random node, usually the leader, for a random time.
			for random := rand.New(rand.NewPCG(uint64(seed), 99)); time.Now().Before(end); {
				slot := s.nodes[random.IntN(3)].slot
				for _, n := range s.nodes {
					if n.IsLeader() && random.IntN(3) > 0 {
						slot = n.slot
					}
				}
				d := []time.Duration{300, 1000, 1500, 3000, 3000, 5000, 12000, 20000}[random.IntN(8)] * time.Millisecond
				ways := [][]string{{"to ", "from ", "api to ", "api from "}, {"to ", "from "}, {"to "}, {"from "}, {"api to "}, {"api from "}}[random.IntN(6)]
				for _, way := range ways {
					links.delayLinks(d, way+slot)
				}
				time.Sleep(d/2 + time.Duration(random.IntN(4000))*time.Millisecond) // so that two can overlap
			}
			users.Wait()
			terms = s.awaitLeader().replica.store.Load().Term()
		})
		ops := history.Operations()
		say := fmt.Sprintf("seed %d: %d operations, %d late, %d swaps, %d conflicts, %d ErrOutcome, %d unknown, term %d", seed, len(ops), late.Load(), swapped.Load(),
			conflicts.Load(), outcomes.Load(), unknown.Load(), terms)
		if err := faulttest.Check(oneRegister, ops); err != nil || late.Load() == 0 || swapped.Load() == 0 {
			t.Errorf("%s: %v, want a linearizable history with delays and swaps", say, err)
		} else {
			t.Log(say)
		}
	}
}
