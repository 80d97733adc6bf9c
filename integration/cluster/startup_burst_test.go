//go:build linux

package cluster

import (
	"bufio"
	"crypto/tls"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/integration/internal/workloadtest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/threads"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

var (
	burstApps      = flag.Int("crowd.apps", 150, "apps that connect to the cluster within a second")
	burstIdleConns = flag.Int("crowd.strangers", 150, "unauthenticated connections that are held open meanwhile")
	burstQuoteTime = flag.Duration("crowd.quote", 50*time.Millisecond, "how long the machines of nodes and apps take for a quote; a TDX guest needs 1s")
)

// enclaveThreads is how many threads an EGo enclave has for Go: when all are busy, further work waits for one of them.
const enclaveThreads = 30

// TestStartupBurst lets many apps, each on its own machine, request a key within one second, while idle unauthenticated connections occupy
// the nodes' listeners. Every app must get its key, and no node may need more threads than an enclave has.
//
//	CLAVIGER_TEST_ALL=1 go test ./integration/cluster -run TestStartupBurst -v -args -crowd.apps=1000 -crowd.strangers=0 -crowd.quote=1020ms
func TestStartupBurst(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := testcluster.New(t)
	w.Env = append(os.Environ(), fmt.Sprint("GOMAXPROCS=", threads.Running)) // as ego.Open sets it
	for _, slot := range []string{"a", "b", "c"} {
		addSimSetting(w, slot, fmt.Sprintf("quote_time: %v", *burstQuoteTime))
	}
	start := time.Now()
	w.StartNode("a", "--genesis")
	w.StartNode("b")
	w.StartNode("c")
	t.Logf("with quotes of %v three nodes serve after %.1f s; threads: %v", *burstQuoteTime, time.Since(start).Seconds(), countThreads(w))

	idle := openIdleConnections(w, *burstIdleConns)
	apps := newAppClients(w, *burstApps)
	var wg sync.WaitGroup
	took, errs := make([]time.Duration, len(apps)), make([]error, len(apps))
	for i, app := range apps {
		wg.Go(func() {
			time.Sleep(time.Duration(i) * time.Second / time.Duration(len(apps))) // spreads the requests over one second
			start := time.Now()
			_, _, errs[i] = app.Key(t.Context(), api.KeyRequest{Constraint: workloadtest.OrdersImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true})
			took[i] = time.Since(start)
		})
	}
	wg.Wait()
	failed := 0
	for i, err := range errs {
		if err != nil {
			failed++
			t.Errorf("app %d did not get its key: %v", i, err)
		}
	}
	slices.Sort(took)
	most := countThreads(w)
	t.Logf("%d of %d apps got their key: p50 %.0f ms, p99 %.0f ms; %d idle connections; threads: %v", len(apps)-failed, len(apps),
		float64(took[len(took)/2].Microseconds())/1e3, float64(took[len(took)*99/100].Microseconds())/1e3, idle, most)
	for slot, n := range most {
		if n > enclaveThreads {
			t.Errorf("node %s has %d threads; an enclave has %d", slot, n, enclaveThreads)
		}
	}
}

// addSimSetting adds a key to the sim section of a node's configuration.
func addSimSetting(w *testcluster.Cluster, slot, line string) {
	w.T.Helper()
	name := filepath.Join(w.Dir, slot+".yaml")
	raw, err := os.ReadFile(name)
	if err != nil {
		w.T.Fatal(err)
	}
	changed := strings.Replace(string(raw), "sim: {", "sim: {"+line+", ", 1)
	if changed == string(raw) {
		w.T.Fatalf("%s has no sim section", name)
	}
	if err := os.WriteFile(name, []byte(changed), 0o600); err != nil {
		w.T.Fatal(err)
	}
}

// countThreads returns the number of threads of each node. Go keeps idle threads, so this is also the peak.
func countThreads(w *testcluster.Cluster) map[string]int {
	w.T.Helper()
	out := map[string]int{}
	for slot, p := range w.Nodes {
		f, err := os.Open(fmt.Sprintf("/proc/%d/status", p.Cmd.Process.Pid))
		if err != nil {
			w.T.Fatal(err)
		}
		for scan := bufio.NewScanner(f); scan.Scan(); {
			if n, found := strings.CutPrefix(scan.Text(), "Threads:"); found {
				out[slot], err = strconv.Atoi(strings.TrimSpace(n))
			}
		}
		f.Close()
		if err != nil || out[slot] == 0 {
			w.T.Fatalf("threads of %s: %d, %v", slot, out[slot], err)
		}
	}
	return out
}

// newAppClients makes n clients of all nodes, on as many machines.
func newAppClients(w *testcluster.Cluster, n int) []*client.Client {
	w.T.Helper()
	world, err := sim.OpenWorld(filepath.Join(w.Dir, "world.json"))
	if err != nil {
		w.T.Fatal(err)
	}
	raw, err := os.ReadFile(filepath.Join(w.Dir, "cluster.json"))
	if err != nil {
		w.T.Fatal(err)
	}
	var cluster struct {
		ID api.ID `json:"cluster_id"`
	}
	if err := json.Unmarshal(raw, &cluster); err != nil {
		w.T.Fatal(err)
	}
	var endpoints []string
	for slot := range w.Nodes {
		endpoints = append(endpoints, texttest.ReadSetting(w.T, filepath.Join(w.Dir, slot+".yaml"), "api: "))
	}
	apps := make([]*client.Client, n)
	for i := range apps {
		evidence, err := workloadtest.NewAttester(world, fmt.Sprint("app-", i), workloadtest.OrdersImage, *burstQuoteTime)
		if err != nil {
			w.T.Fatal(err)
		}
		if apps[i], err = client.New(client.Config{ClusterID: cluster.ID, Endpoints: endpoints, Root: world.Root(), Attest: evidence}); err != nil {
			w.T.Fatal(err)
		}
		w.T.Cleanup(func() { apps[i].Close() })
	}
	return apps
}

// openIdleConnections opens up to n connections, spread over the peer and API listeners of all nodes, and returns their number. Half stay
// silent, and half start TLS without evidence. They stay open until the test ends.
func openIdleConnections(w *testcluster.Cluster, n int) int {
	w.T.Helper()
	var addresses []string
	for slot := range w.Nodes {
		for _, key := range []string{"peer: ", "api: "} {
			addresses = append(addresses, texttest.ReadSetting(w.T, filepath.Join(w.Dir, slot+".yaml"), key))
		}
	}
	made := 0
	for i := range n {
		conn, err := net.Dial("tcp", addresses[i%len(addresses)])
		if err != nil {
			continue // the node may refuse it
		}
		made++
		w.T.Cleanup(func() { conn.Close() })
		if i/len(addresses)%2 == 0 {
			go func() {
				hello := tls.Client(conn, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"claviger/2", "claviger/1"}})
				_ = hello.HandshakeContext(w.T.Context()) // the result does not matter
			}()
		}
	}
	return made
}
