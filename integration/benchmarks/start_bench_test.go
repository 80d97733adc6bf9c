//go:build linux

package benchmarks

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/integration/internal/benchtest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/vaulttest"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/workload/holder"
)

const startsPerRound = 192

// BenchmarkStartBesideVault measures the way from a new client on a new machine to its first key. Vault's client opens a connection, logs
// in with a certificate, and gets a data key. "cpu-of-vault" compares the processor time of client and servers together, without
// the servers' idle work. "cpu-of-batch" does so with Vault's batch tokens, which it neither stores nor replicates.
// It leaves out what a workload does after its first key, such as fetching collateral. docs/reference/benchmarks.md has the results.
//
//	go test ./integration/benchmarks -run - -bench StartBesideVault -benchtime 5x
func BenchmarkStartBesideVault(b *testing.B) {
	if _, err := exec.LookPath("vault"); err != nil {
		b.Skip("SKIPPED: there is no vault in the PATH")
	}
	v := vaulttest.Start(b, func(address string) string { return address })
	cluster := startReleaseCluster(b, testcluster.New(b))
	ours := cluster.newStarts(cluster.sourceAtHand(b))
	vault := newVaultStarts(b, v, "service")
	batch := newVaultStarts(b, v, "batch")
	for _, callers := range []int{1, 32} {
		b.Run(fmt.Sprint(callers), func(b *testing.B) {
			for _, product := range []*starts{ours, vault, batch} {
				product.measure(b, callers, startsPerRound) // to warm up the servers
				product.measureIdleWork()
			}
			rounds := metricRounds{}
			for b.Loop() {
				// Batch tokens come before service tokens, whose writes could leave work for Vault's next round.
				batchCost := batch.measure(b, callers, startsPerRound)
				vaultCost := vault.measure(b, callers, startsPerRound)
				cost := ours.measure(b, callers, startsPerRound)
				rounds.addValue("cpu-of-vault", cost.cpu()/vaultCost.cpu())
				rounds.addValue("cpu-of-batch", cost.cpu()/batchCost.cpu())
				rounds.addValue("client-µs", cost.clientCPU)
				rounds.addValue("nodes-µs", cost.serverCPU)
				rounds.addValue("vault-µs", vaultCost.cpu())
				rounds.addValue("batch-µs", batchCost.cpu())
				rounds.addValue("bytes", cost.bytes)
				rounds.addValue("round-trips", cost.roundTrips)
			}
			rounds.logSpread(b, "cpu-of-vault", "cpu-of-batch")
			rounds.reportMedians(b)
		})
	}
}

// BenchmarkStartWithSilentSource compares the time to the first key of a workload whose source of collateral never answers, as behind a
// firewall that drops packets, with that of a workload that has no source.
//
//	go test ./integration/benchmarks -run - -bench StartWithSilentSource -benchtime 5x
func BenchmarkStartWithSilentSource(b *testing.B) {
	cluster := startReleaseCluster(b, testcluster.New(b))
	withoutSource := cluster.newStarts(nil)
	withSilentSource := cluster.newStarts(func(ctx context.Context, _ []byte) (*attest.Collateral, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	})
	withoutSource.measure(b, 1, startsPerRound) // to warm up the servers
	rounds := metricRounds{}
	for b.Loop() {
		var none, silent []float64
		for began := time.Now(); time.Since(began) < 2*time.Second; {
			none = append(none, withoutSource.measure(b, 1, 1).elapsed)
			silent = append(silent, withSilentSource.measure(b, 1, 1).elapsed)
		}
		rounds.addValue("silent-of-none", benchtest.Median(silent)/benchtest.Median(none))
		rounds.addValue("silent-µs", benchtest.Median(silent))
		rounds.addValue("none-µs", benchtest.Median(none))
	}
	rounds.logSpread(b, "silent-of-none")
	rounds.reportMedians(b)
}

// starts are the starts of one product's workloads.
type starts struct {
	servers   []int   // process ids
	idleCores float64 // what the servers use without requests
	traffic   trafficMeter
	// prepare sets up a workload that has never run, and returns its start. Only the start is measured.
	prepare func(b *testing.B) (start func() error)
}

// startCost is the average cost of a start. Times are in microseconds.
type startCost struct{ clientCPU, serverCPU, elapsed, bytes, roundTrips float64 }

func (c startCost) cpu() float64 { return c.clientCPU + c.serverCPU }

// measure spreads n starts over the given number of concurrent callers.
func (s *starts) measure(b *testing.B, callers, n int) startCost {
	workloads := make(chan func() error, n)
	for range n {
		workloads <- s.prepare(b)
	}
	close(workloads)
	s.traffic.bytes.Store(0)
	s.traffic.roundTrips.Store(0)
	runtime.GC()

	serversBefore := processorTime(s.servers...)
	clientBefore := processorTime(os.Getpid())
	began := time.Now()
	var running sync.WaitGroup
	for range callers {
		running.Go(func() {
			for start := range workloads {
				if err := start(); err != nil {
					b.Error(err)
				}
			}
		})
	}
	running.Wait()
	elapsed := float64(time.Since(began).Microseconds())
	return startCost{
		clientCPU:  (processorTime(os.Getpid()) - clientBefore) / float64(n),
		serverCPU:  (processorTime(s.servers...) - serversBefore - s.idleCores*elapsed) / float64(n),
		elapsed:    elapsed / float64(n),
		bytes:      float64(s.traffic.bytes.Load()) / float64(n),
		roundTrips: float64(s.traffic.roundTrips.Load()) / float64(n),
	}
}

func (s *starts) measureIdleWork() {
	before := processorTime(s.servers...)
	began := time.Now()
	time.Sleep(2 * time.Second)
	s.idleCores = (processorTime(s.servers...) - before) / float64(time.Since(began).Microseconds())
}

// processorTime returns the microseconds that the processes have used. The clock ticks of /proc would be too coarse for a round.
func processorTime(pids ...int) (total float64) {
	for _, pid := range pids {
		clock := int32(^pid<<3 | 2) // the id that clock_getcpuclockid(3) returns
		var t unix.Timespec
		if err := unix.ClockGettime(clock, &t); err != nil {
			panic(fmt.Sprintf("processor time of process %d: %v", pid, err))
		}
		total += float64(t.Nano()) / 1000
	}
	return total
}

// sourceAtHand returns a source of collateral that answers from memory.
func (c *releaseCluster) sourceAtHand(b *testing.B) platform.Source {
	quote, err := c.launchApp(b, "app").Quote(b.Context(), [64]byte{})
	if err != nil {
		b.Fatal(err)
	}
	collateral, err := c.world.Collateral(b.Context(), quote)
	if err != nil {
		b.Fatal(err)
	}
	return func(context.Context, []byte) (*attest.Collateral, error) { return collateral, nil }
}

// newStarts makes each start read the cluster file, and get a key with the client that workloads use. No machine starts twice.
func (c *releaseCluster) newStarts(source platform.Source) *starts {
	s := new(starts)
	for _, node := range c.Nodes {
		s.servers = append(s.servers, node.Cmd.Process.Pid)
	}
	s.prepare = func(b *testing.B) func() error {
		c.machines++
		app := c.launchApp(b, fmt.Sprint("machine-", c.machines))
		// The simulator makes a machine's attestation key at its first quote. Hardware has it already.
		if _, err := app.Quote(b.Context(), [64]byte{}); err != nil {
			b.Fatal(err)
		}
		return func() error {
			file, err := clusterfile.Read(filepath.Join(c.Dir, "cluster.json"))
			if err != nil {
				return err
			}
			keys, err := holder.Client(&platform.Place{TEE: app, Root: c.world.Root(), Collateral: source, Cluster: file, Dial: s.traffic.dial})
			if err != nil {
				return err
			}
			defer keys.Close()
			return c.getKey(keys)
		}
	}
	return s
}

// newVaultStarts makes each start open a connection to the leader, log in with a client certificate, and get a data key.
func newVaultStarts(b *testing.B, v *vaulttest.Vault, tokenType string) *starts {
	s := new(starts)
	for _, node := range v.Nodes {
		s.servers = append(s.servers, node.Cmd.Process.Pid)
	}
	certificate := v.EnableCertificateLogin(b, tokenType)
	start := func() error {
		config := &tls.Config{RootCAs: v.Roots, Certificates: []tls.Certificate{certificate}}
		c := &http.Client{Transport: &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true, DialContext: s.traffic.dial}}
		defer c.CloseIdleConnections()
		var login struct {
			Auth struct {
				Token string `json:"client_token"`
			}
		}
		if err := v.Send(c, "POST", "auth/"+tokenType+"/login", "", map[string]any{"name": "app"}, &login); err != nil {
			return err
		}
		return v.Send(c, "POST", "transit/datakey/plaintext/app", login.Auth.Token, map[string]any{"bits": 256}, nil)
	}
	s.prepare = func(*testing.B) func() error { return start }
	return s
}

func (r metricRounds) logSpread(b *testing.B, names ...string) {
	for _, name := range names {
		b.Logf("%s: from %.2f to %.2f in %d rounds", name, slices.Min(r[name]), slices.Max(r[name]), len(r[name]))
	}
}
