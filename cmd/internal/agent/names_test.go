package agent_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sealing"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/tcp"
	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/blobs"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// startInFakeTime starts a real node. It replaces the network of the whole process, so the test must not be parallel.
func startInFakeTime(t *testing.T) *agenttest.Cluster {
	t.Cleanup(tcp.Replace(new(faulttest.Network)))
	t.Cleanup(func() { time.Sleep(time.Minute) }) // goroutines that wait for a timeout end
	world := sim.NewWorld([32]byte{1}, time.Now)
	nodes, err := simcluster.Start(t.Context(), world, t.TempDir(), []string{"a"}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return agenttest.Adopt(t, nodes)
}

func TestIdleAgentAsksOnceForAllNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := startInFakeTime(t)
		nodes := cluster.Nodes()
		cfg := cluster.Guest("shop", "1h")
		cfg.Offline = agent.DefaultOffline
		cfg.Log = cfg.Sealing.Log
		a := agenttest.Must(agent.New(t.Context(), cfg))(t)
		go a.Run(t.Context(), nil, func() error { return nil })

		const idle = 2 * time.Minute
		inUse := 0
		idleRequests := func(names int) int {
			for ; inUse < names; inUse++ {
				keys := agenttest.Must(a.Sealing.Keys(fmt.Sprint("name-", inUse)))(t)
				t.Cleanup(func() { keys.Close() })
				agenttest.Must(keys.Seal(t.Context(), nil, nil))(t)
			}
			before := countRequests(t, nodes)
			time.Sleep(idle)
			return countRequests(t, nodes) - before
		}
		one, many := idleRequests(1), idleRequests(32)
		t.Logf("requests in %v: %d with one name, %d with 32", idle, one, many)
		if one == 0 || 10*many > 11*one {
			t.Errorf("got %d requests with 32 names, want at most 1.1 times the %d with one name", many, one)
		}
	})
}

func TestHangingNameDelaysNeitherAnotherNameNorARevocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := startInFakeTime(t)
		conn := cluster.Guest("shop", "1h").Sealing
		hanging := agenttest.Must(blobs.New(blobs.Config{
			Cluster: conn.Cluster, Keys: conn.PolicyKeys, Session: conn.Session, Name: "hanging/seal", Log: conn.Log,
			RecordHold: func(ctx context.Context, _ *workloadkeys.Name) error {
				<-ctx.Done()
				return context.Cause(ctx)
			},
		}))(t)
		defer hanging.Close()
		go hanging.ForSealing(t.Context())
		time.Sleep(2 * workload.Lease)

		other := agenttest.Must(conn.Keys("other"))(t)
		defer other.Close()
		began := time.Now()
		blob := agenttest.Must(other.Seal(t.Context(), nil, nil))(t)
		if took := time.Since(began); took >= workload.Lease {
			t.Errorf("another name has waited for %v", took)
		}
		cluster.Revoke("shop")
		time.Sleep(5 * time.Second)
		if _, err := other.Unseal(t.Context(), blob, nil); !errors.Is(err, sealing.ErrDenied) {
			t.Errorf("five seconds after the revocation: got %v, want ErrDenied", err)
		}
	})
}

// countRequests returns how many requests of the API the node has answered. It omits the requests with which idle clients,
// such as the approvers', look up the members.
func countRequests(t *testing.T, nodes *simcluster.Cluster) (count int) {
	transport := &http.Transport{DialContext: tcp.Dialer{}.DialContext, DisableKeepAlives: true, DisableCompression: true}
	reply := agenttest.Must((&http.Client{Transport: transport}).Get("http://" + nodes.Node("a").AdminAddr() + "/metrics"))(t)
	defer reply.Body.Close()
	for line := range strings.Lines(string(agenttest.Must(io.ReadAll(reply.Body))(t))) {
		if strings.HasPrefix(line, "claviger_api_requests_total{") && !strings.Contains(line, "GET /v1/cluster") {
			fields := strings.Fields(line)
			count += agenttest.Must(strconv.Atoi(fields[len(fields)-1]))(t)
		}
	}
	return count
}
