//go:build linux

// Package load runs many simulated workloads against three processes of clavigerd-sim on loopback. docs/reference/benchmarks.md has the results.
package load

import (
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/policy"
)

var (
	binaries = flag.String("load.bin", "", "folder with claviger and clavigerd-sim; empty: they are built")
	approver = governtest.New(1)
	slots    = []string{"a", "b", "c"}
)

const (
	policyCount = 20
	waitTimeout = 2 * time.Minute
	apiPorts    = 101 // above the first port of 'claviger sim init'
	adminPorts  = 201
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

// site is a cluster of three processes, with the clients and policies of the simulated workloads.
type site struct {
	testing.TB
	dir, bin    string
	port        int
	world       *sim.World
	nodes       [3]*processtest.Process
	admin       *client.Client
	policies    []api.ID
	traffic     atomic.Int64 // bytes of all clients, in both directions
	connections atomic.Int64 // that all clients have opened
}

func panicOnError(err error) {
	if err != nil {
		panic(err) // also in other goroutines; the nodes end with this process
	}
}

func must[T any](v T, err error) T {
	panicOnError(err)
	return v
}

// newSite writes the nodes' configurations, with further lines.
func newSite(t testing.TB, settings string) *site {
	s := &site{TB: t, dir: filepath.Join(t.TempDir(), "site"), bin: *binaries, port: reservePorts(t)}
	if s.bin == "" {
		s.bin = harness.CommandDir(t, "claviger", "clavigerd-sim")
	}
	simInit := exec.Command(filepath.Join(s.bin, "claviger"), "sim", "init", s.dir, "--port", strconv.Itoa(s.port))
	if out, err := simInit.CombinedOutput(); err != nil {
		t.Fatalf("claviger sim init: %v\n%s", err, out)
	}
	for _, slot := range slots {
		text := strings.Replace(string(must(os.ReadFile(s.pathOf(slot+".yaml")))), "archive: bolt", "archive: file", 1)
		panicOnError(os.WriteFile(s.pathOf(slot+".yaml"), []byte(text+"\n"+settings), 0o600))
	}
	s.world = must(sim.OpenWorld(s.pathOf("world.json")))
	return s
}

// reservePorts reserves the ports that 'claviger sim init' derives from its base port, and returns that base.
func reservePorts(t testing.TB) int {
	return harness.Ports(t, 1, 2, 3, 101, 102, 103, 201, 202, 203, 301, 302, 303)
}

func (s *site) pathOf(name string) string { return filepath.Join(s.dir, name) }

func (s *site) apiAddress(node int) string { return fmt.Sprint("127.0.0.1:", s.port+apiPorts+node) }

func (s *site) startNode(node int, flags ...string) {
	cmd := exec.Command(filepath.Join(s.bin, "clavigerd-sim"), append(flags, s.pathOf(slots[node]+".yaml"))...)
	cmd.Env = append(os.Environ(), "CLAVIGER_SIM="+s.pathOf("world.json"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	s.nodes[node] = harness.Start(s, "node "+slots[node], cmd)
	harness.Await(s, s.nodes[node], "msg=ready")
}

// bootstrapCluster starts the nodes, and creates the policies.
func (s *site) bootstrapCluster() *site {
	s.startNode(0, "--genesis")
	s.startNode(1)
	s.startNode(2)
	s.admin = s.openClient(client.Config{NoMembers: true})
	seed := must(hex.DecodeString(strings.TrimSpace(string(must(os.ReadFile(s.pathOf("operator.key")))))))
	now := must(s.admin.Cluster(s.Context()))
	raw := must(api.NewAdmin(now.ClusterID, now.Epoch, now.AdminSequence+1, &api.Team{Name: "acme", Keys: [][]byte{approver.Wire()}, Policies: policyCount}))
	must(s.admin.Operate(s.Context(), api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, ed25519.NewKeyFromSeed(seed))}))
	for i := range policyCount {
		s.policies = append(s.policies, s.signPolicy(&govern.Statement{Kind: govern.Create}, i, imageOf(i)))
	}
	return s
}

func imageOf(workload int) sim.Image {
	return sim.Image{Kind: enclave.TDX, Name: fmt.Sprint("app", workload%policyCount)}
}

func (s *site) signPolicy(st *govern.Statement, number int, allowed sim.Image) api.ID {
	st.Claviger, st.Cluster = govern.Label, must(s.admin.Cluster(s.Context())).ClusterID
	st.Document = &govern.Document{Policy: fmt.Sprint("acme/app", number), Approvers: govern.Approvers{Threshold: 1, Keys: []string{approver.Text()}},
		Allow: []govern.Alternative{must(govern.AlternativeOf(must(policy.ParseConstraint(allowed.Constraint()))))}}
	text := must(st.Marshal())
	return must(s.admin.Govern(s.Context(), api.StatementRequest{Statement: string(text), Signatures: governtest.Signatures(text, approver)})).Policy
}

func (s *site) revokePolicy(number int) {
	p := must(s.admin.Policy(s.Context(), s.policies[number].String()))
	s.signPolicy(&govern.Statement{Kind: govern.Change, Epoch: p.Epoch, Policy: p.ID, After: p.Last, Expires: time.Now().AddDate(0, 0, 1).Format(time.DateOnly)},
		number, imageOf(number+1))
}

func (s *site) openClient(cfg client.Config) *client.Client {
	cfg.Root, cfg.Clock = s.world.Root(), s.world.Now
	c := must(client.Open(s.pathOf("cluster.json"), cfg))
	s.Cleanup(func() { c.Close() })
	return c
}

// openWorkload returns a TDX guest's client and its policy. Four guests share a machine, and all share 100 loopback addresses.
func (s *site) openWorkload(i int, cfg client.Config) (*client.Client, string) {
	tee := must(must(s.world.Machine(fmt.Sprint("m", i/4))).Launch(imageOf(i)))
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(2+i%100))}}
	cfg.Attest = ratls.Attester(tee.Quote, s.world.Collateral)
	cfg.Net = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dialer.DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		s.connections.Add(1)
		return countedConn{conn, &s.traffic}, nil
	}
	return s.openClient(cfg), policy.Governed(s.policies[i%policyCount]).String()
}

type countedConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c countedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.bytes.Add(int64(n))
	return n, err
}

func (c countedConn) Write(p []byte) (int, error) {
	c.bytes.Add(int64(len(p)))
	return c.Conn.Write(p)
}

func inParallel(count, width int, do func(i int)) {
	var next atomic.Int64
	var workers sync.WaitGroup
	for range width {
		workers.Go(func() {
			for i := int(next.Add(1)); i <= count; i = int(next.Add(1)) {
				do(i - 1)
			}
		})
	}
	workers.Wait()
}

// sumMetric adds up a node's series that begin with a prefix.
func (s *site) sumMetric(node int, prefix string) (sum float64) {
	res := must(http.Get(fmt.Sprintf("http://127.0.0.1:%d/metrics", s.port+adminPorts+node)))
	defer res.Body.Close()
	for line := range strings.SplitSeq(string(must(io.ReadAll(res.Body))), "\n") {
		if strings.HasPrefix(line, prefix) {
			sum += must(strconv.ParseFloat(line[strings.LastIndex(line, " ")+1:], 64))
		}
	}
	return sum
}

// procNumber returns a field after a label, in one of a node's files in /proc.
func (s *site) procNumber(node int, file, label string, field int) float64 {
	_, rest, _ := strings.Cut(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/%s", s.nodes[node].Cmd.Process.Pid, file)))), label)
	return must(strconv.ParseFloat(strings.Fields(rest)[field], 64))
}

func (s *site) peakMiB(node int) float64 { return s.procNumber(node, "status", "VmHWM:", 0) / 1024 }

func (s *site) highestPeakMiB() float64 { return max(s.peakMiB(0), s.peakMiB(1), s.peakMiB(2)) }

// cost is what some nodes together, and all clients, have used.
type cost struct {
	seconds                              float64
	cpuSeconds, requests, handshakes     float64 // of the nodes; a handshake also counts as a request
	clientCPUSeconds, bytes, connections float64
}

func (s *site) measureCost(during func()) cost { return s.measureCostOf([]int{0, 1, 2}, during) }

// measureCostOf measures only the given nodes, which must keep running.
func (s *site) measureCostOf(nodes []int, during func()) (c cost) {
	add := func(sign float64) {
		for _, node := range nodes {
			c.cpuSeconds += sign * (s.procNumber(node, "stat", ")", 11) + s.procNumber(node, "stat", ")", 12)) / 100
			c.requests += sign * s.sumMetric(node, "claviger_kds_requests_total")
			c.handshakes += sign * s.sumMetric(node, `claviger_kds_requests_total{code="ok",operation="verify"}`)
		}
		var own syscall.Rusage
		panicOnError(syscall.Getrusage(syscall.RUSAGE_SELF, &own))
		c.clientCPUSeconds += sign * time.Duration(own.Utime.Nano()+own.Stime.Nano()).Seconds()
		c.seconds += sign * float64(time.Now().UnixMilli()) / 1000
		c.bytes += sign * float64(s.traffic.Load())
		c.connections += sign * float64(s.connections.Load())
	}
	add(-1)
	during()
	add(1)
	return c
}

// measureIdleCores returns how many cores the nodes use without workloads.
func (s *site) measureIdleCores() float64 {
	time.Sleep(6 * time.Second) // Raft sends more heartbeats after a write
	empty := s.measureCost(func() { time.Sleep(*duration / 3) })
	return empty.cpuSeconds / empty.seconds
}
