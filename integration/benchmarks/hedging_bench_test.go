//go:build unix

package benchmarks

import (
	"context"
	"flag"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/benchtest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/kds/client"
)

var fleetSize = flag.Int("hedging.clients", 1000, "the size of each fleet in BenchmarkHedgingAfterPause")

const (
	nodePause    = 1200 * time.Millisecond // longer than a client waits before it hedges
	recoveryTime = 10 * time.Second
)

// BenchmarkHedgingAfterPause measures whether hedged requests feed an overload. 1,000 clients ask for keys in a loop, all nodes are
// paused, and the releases of the next ten seconds are counted. One fleet knows all nodes. In the other, each client knows only one
// node, so it cannot hedge. Both have Config.NoMembers, so that nothing else differs.
//
// Each iteration is one round with new clients, and the fleets take turns to go first. A metric that begins with "plain" is of the
// fleet without hedging. A dial counts as a handshake if the node has begun to answer it.
//
//	go test ./integration/benchmarks -run - -bench HedgingAfterPause -benchtime 3x -v
func BenchmarkHedgingAfterPause(b *testing.B) {
	nodes := testcluster.New(b)
	for _, name := range []string{"a.yaml", "b.yaml", "c.yaml"} {
		settings, err := os.ReadFile(filepath.Join(nodes.Dir, name))
		if err != nil {
			b.Fatal(err)
		}
		// With the default timeouts, the pause would cause an election, whose random length would decide the result.
		nodes.WriteFile(name, string(settings)+"\ntimeout_scale: 6\n")
	}
	cluster := startReleaseCluster(b, nodes)

	rounds := metricRounds{}
	for round := 0; b.Loop(); round++ {
		rates := map[bool]float64{}
		for _, hedges := range []bool{round%2 == 0, round%2 != 0} {
			f := cluster.openFleet(b, hedges)
			cluster.runThroughPause(b, f)
			rates[hedges] = f.addMetrics(b, rounds)
		}
		rounds.addValue("hedged-of-plain", rates[true]/rates[false])
	}
	rounds.reportMedians(b)
}

// fleet is a set of clients, and what they have done since the pause began.
type fleet struct {
	name                    string
	clients                 []*client.Client
	keys, dials, handshakes atomic.Int64
	cpuTime                 time.Duration // of the clients and the nodes
}

// handshakeConn reports the first bytes that it receives.
type handshakeConn struct {
	net.Conn
	noteAnswer func()
}

func (c handshakeConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.noteAnswer()
	}
	return n, err
}

func (f *fleet) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	f.dials.Add(1)
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return handshakeConn{conn, sync.OnceFunc(func() { f.handshakes.Add(1) })}, nil
}

func (f *fleet) addMetrics(b *testing.B, rounds metricRounds) (rate float64) {
	keys := float64(f.keys.Load())
	rate = keys / recoveryTime.Seconds()
	b.Logf("%s: %d keys, %d dials, %d handshakes, %v of processor time",
		f.name, f.keys.Load(), f.dials.Load(), f.handshakes.Load(), f.cpuTime)
	rounds.addValue(f.name+"-keys/s", rate)
	rounds.addValue(f.name+"-dials/key", float64(f.dials.Load())/keys)
	rounds.addValue(f.name+"-handshakes/key", float64(f.handshakes.Load())/keys)
	rounds.addValue(f.name+"-µs/key", float64(f.cpuTime.Microseconds())/keys)
	return rate
}

// openFleet connects the clients a few at a time, so that none of them has hedged yet.
func (c *releaseCluster) openFleet(b *testing.B, hedges bool) *fleet {
	const atOnce = 8
	f := &fleet{name: "plain"}
	if hedges {
		f.name = "hedged"
	}
	addresses := c.readAPIAddresses(b)
	config := c.config
	config.NoMembers = true
	config.Net = f.dial
	var connecting sync.WaitGroup
	for i := range *fleetSize {
		config.Endpoints = addresses
		if !hedges {
			config.Endpoints = []string{addresses[i%len(addresses)]}
		}
		keys, err := client.Open(filepath.Join(c.Dir, "cluster.json"), config)
		if err != nil {
			b.Fatal(err)
		}
		f.clients = append(f.clients, keys)
		connecting.Go(func() {
			if err := c.getKey(keys); err != nil {
				b.Error(err)
			}
		})
		if (i+1)%atOnce == 0 {
			connecting.Wait()
		}
	}
	connecting.Wait()
	return f
}

// runThroughPause closes the fleet's clients at its end.
func (c *releaseCluster) runThroughPause(b *testing.B, f *fleet) {
	var running sync.WaitGroup
	var ended atomic.Bool
	for _, keys := range f.clients {
		running.Go(func() {
			for {
				err := c.getKey(keys)
				if ended.Load() {
					return
				}
				if err != nil {
					b.Error(err)
					return
				}
				f.keys.Add(1)
			}
		})
	}
	time.Sleep(time.Second)
	f.dials.Store(0)
	f.handshakes.Store(0)
	c.signalNodes(b, syscall.SIGSTOP)
	cpuBefore := c.readCPUTime(b)
	time.Sleep(nodePause)
	f.keys.Store(0)
	c.signalNodes(b, syscall.SIGCONT)
	time.Sleep(recoveryTime)
	ended.Store(true)
	f.cpuTime = c.readCPUTime(b) - cpuBefore
	for _, keys := range f.clients {
		keys.Close()
	}
	running.Wait()
}

func (c *releaseCluster) readCPUTime(b *testing.B) time.Duration {
	total := benchtest.CPUTime(b, os.Getpid())
	for _, node := range c.Nodes {
		total += benchtest.CPUTime(b, node.Cmd.Process.Pid)
	}
	return total
}

func (c *releaseCluster) signalNodes(b *testing.B, signal syscall.Signal) {
	for _, node := range c.Nodes {
		if err := node.Cmd.Process.Signal(signal); err != nil {
			b.Error(err)
		}
	}
}

func (c *releaseCluster) readAPIAddresses(b *testing.B) (addresses []string) {
	keys, err := client.Open(filepath.Join(c.Dir, "cluster.json"), c.config)
	if err != nil {
		b.Fatal(err)
	}
	defer keys.Close()
	ctx, cancel := context.WithTimeout(b.Context(), harness.Timeout)
	defer cancel()
	status, err := keys.Cluster(ctx)
	if err != nil {
		b.Fatal(err)
	}
	for _, m := range status.Members {
		addresses = append(addresses, m.APIAddr)
	}
	return addresses
}
