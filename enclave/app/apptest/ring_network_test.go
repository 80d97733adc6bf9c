package apptest

import (
	"context"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/tcp"
	"github.com/claviger/claviger/internal/testing/faulttest"
)

// inFakeTime runs a test on a network in memory. It replaces the network of the whole process, so the test must not be parallel.
func inFakeTime(t *testing.T, test func(*testing.T, *hostNetwork)) {
	synctest.Test(t, func(t *testing.T) {
		network := &hostNetwork{workloads: map[*hostConn]bool{}}
		t.Cleanup(tcp.Replace(network))
		t.Cleanup(func() { time.Sleep(time.Minute) }) // goroutines that wait for a timeout end
		test(t, network)
	})
}

// outageKind says what the host does to the packets of workloads.
type outageKind string

const (
	noOutage       outageKind = ""
	refusingOutage outageKind = "refusing"
	silentOutage   outageKind = "silent"
)

// hostNetwork can cut the workloads off from the cluster, while the approvers still reach it.
type hostNetwork struct {
	faulttest.Network

	mu        sync.Mutex
	outage    outageKind
	workloads map[*hostConn]bool

	delayEnded atomic.Pointer[chan struct{}] // nil, or closed when the replies to workloads may pass
	latency    atomic.Int64                  // the time.Duration for which each read of a workload is held back
}

// setOutage ends the workloads' connections, unless their packets are to vanish. After that, they end with the outage.
func (n *hostNetwork) setOutage(kind outageKind) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.outage = kind
	if kind == silentOutage {
		return
	}
	for c := range n.workloads {
		c.Conn.Close()
	}
	clear(n.workloads)
}

// delayReplies holds back the replies to workloads until release is called. Their requests still arrive.
func (n *hostNetwork) delayReplies() (release func()) {
	ended := make(chan struct{})
	n.delayEnded.Store(&ended)
	return func() { close(ended) }
}

// exemptTB gives a Site a context whose connections no outage affects.
type exemptTB struct{ testing.TB }

type exemptKey struct{}

func (t exemptTB) Context() context.Context {
	return context.WithValue(t.TB.Context(), exemptKey{}, true)
}

func (n *hostNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, network, addr)
	if err != nil || ctx.Value(exemptKey{}) != nil {
		return conn, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.outage == refusingOutage {
		conn.Close()
		return nil, syscall.ECONNREFUSED
	}
	c := &hostConn{Conn: conn, network: n}
	n.workloads[c] = true
	return c, nil
}

type hostConn struct {
	net.Conn
	network *hostNetwork
}

func (c *hostConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if ended := c.network.delayEnded.Load(); ended != nil {
		<-*ended
	}
	time.Sleep(time.Duration(c.network.latency.Load()))
	return n, err
}

func (c *hostConn) Write(b []byte) (int, error) {
	c.network.mu.Lock()
	defer c.network.mu.Unlock()
	if c.network.outage == silentOutage {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// countRequests returns how many requests of the API the site's node has answered since it started.
func countRequests(t *testing.T, site *Site) (count int) {
	t.Helper()
	transport := &http.Transport{DialContext: tcp.Dialer{}.DialContext, DisableKeepAlives: true, DisableCompression: true}
	url := "http://" + site.kds.Node(site.nodeSlots[0]).AdminAddr() + "/metrics"
	reply := mustGet((&http.Client{Transport: transport}).Get(url))(t)
	defer reply.Body.Close()
	for line := range strings.Lines(string(mustGet(io.ReadAll(reply.Body))(t))) {
		if strings.HasPrefix(line, "claviger_api_requests_total{") {
			fields := strings.Fields(line)
			count += mustGet(strconv.Atoi(fields[len(fields)-1]))(t)
		}
	}
	if count == 0 {
		t.Fatal("the node's metrics count no request")
	}
	return count
}
