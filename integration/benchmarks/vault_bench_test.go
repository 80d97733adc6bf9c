package benchmarks

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/benchtest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/vaulttest"
	"github.com/claviger/claviger/integration/internal/workloadtest"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// BenchmarkBesideVault compares Claviger with a real Vault, in alternating rounds. Each has three nodes and uses TLS 1.3. Every client has
// its own connection to the leader. There are two comparisons:
//
//   - "key" compares a key release with a data key from Vault, on open connections. Only the key release is replicated and has a proof.
//   - "connect" opens a new connection each time. Claviger's client attests and gets a key. Vault's client logs in and reads a secret.
//
// It needs Vault in the PATH:
//
//	go test ./integration/benchmarks -run - -bench BesideVault -benchtime 5x -v
func BenchmarkBesideVault(b *testing.B) {
	if _, err := exec.LookPath("vault"); err != nil {
		b.Skip("SKIPPED: there is no vault in the PATH")
	}
	v := vaulttest.Start(b, func(address string) string { return address })
	k := startKeyNodes(b)
	pairs := []struct{ name, ours, theirs string }{
		{"key", "release", "data key"},
		{"connect", "new channel and release", "login and read"},
	}
	operations := map[string]func() func() error{
		"release":                 func() func() error { return k.newKeyRequester() },
		"new channel and release": func() func() error { return k.connectAndRequestKey },
		"data key": func() func() error {
			c := v.NewClient()
			return func() error {
				return v.Send(c, "POST", "transit/datakey/plaintext/app", v.Token, map[string]any{"bits": 256}, nil)
			}
		},
		"login and read": func() func() error { return v.LoginAndRead },
	}
	for _, clients := range []int{1, 16, 256} {
		b.Run(fmt.Sprint(clients), func(b *testing.B) {
			calls, ratios := map[string][]func() error{}, map[string][]float64{}
			for name, start := range operations {
				for range clients {
					calls[name] = append(calls[name], start())
				}
			}
			for b.Loop() {
				for _, p := range pairs {
					ours, theirs := benchtest.CallsPerSecond(b, calls[p.ours]), benchtest.CallsPerSecond(b, calls[p.theirs])
					ratios[p.name] = append(ratios[p.name], ours/theirs)
					b.Logf("%3d clients: %s %5.0f/s, Vault's %s %5.0f/s", clients, p.ours, ours, p.theirs, theirs)
				}
			}
			for name, all := range ratios {
				slices.Sort(all)
				b.ReportMetric(all[len(all)/2], name+"-of-vault")
				b.Logf("%3d clients: %s, median %.2f times Vault's rate, from %.2f to %.2f", clients, name, all[len(all)/2], all[0], all[len(all)-1])
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

// keyNodes has what an app needs to request a key from the leader of a running cluster.
type keyNodes struct {
	url     string
	config  *ratls.Config
	request []byte
}

func startKeyNodes(b *testing.B) *keyNodes {
	b.Helper()
	w := testcluster.New(b)
	for _, slot := range []string{"a", "b", "c"} { // keep the archives in files, as in production
		name := filepath.Join(w.Dir, slot+".yaml")
		raw, err := os.ReadFile(name)
		if err == nil {
			err = os.WriteFile(name, bytes.Replace(raw, []byte("archive: bolt"), []byte("archive: file"), 1), 0o600)
		}
		if err != nil {
			b.Fatal(err)
		}
	}
	w.StartNode("a", "--genesis")
	w.StartNode("b")
	w.StartNode("c")
	leader := w.AwaitVoters(3)

	file, err := clusterfile.Read(filepath.Join(w.Dir, "cluster.json"))
	world, err2 := sim.OpenWorld(filepath.Join(w.Dir, "world.json"))
	if err := errors.Join(err, err2); err != nil {
		b.Fatal(err)
	}
	machine, err := world.Machine("app")
	if err != nil {
		b.Fatal(err)
	}
	app, err := machine.Launch(sim.App("app"))
	if err != nil {
		b.Fatal(err)
	}
	k := &keyNodes{config: workloadtest.TLSConfig(b, world, file.ClusterID, client.ProtocolFrames, &ratls.Boot{Attest: ratls.Attester(app.Quote, world.Collateral)})}
	if k.request, err = json.Marshal(api.KeyRequest{Constraint: sim.App("app").Constraint(), Name: "db", Purpose: "aes-256"}); err != nil {
		b.Fatal(err)
	}
	c, err := client.New(client.Config{ClusterID: file.ClusterID, Endpoints: file.Endpoints, Root: world.Root()})
	if err != nil {
		b.Fatal(err)
	}
	defer c.Close()
	cluster, err := c.Cluster(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	for _, m := range cluster.Members {
		if m.Slot == leader {
			k.url = "https://" + m.APIAddr + "/v1/keys"
		}
	}
	return k
}

func (k *keyNodes) newClient() *http.Client {
	config := *k.config
	if config.Boot != nil { // each client stands for a separate process, with its own evidence
		config.Boot = &ratls.Boot{Attest: config.Boot.Attest}
	}
	d := &ratls.Dialer{Config: &config}
	dial := func(ctx context.Context, network, addr string) (*ratls.Conn, error) {
		c, err := d.DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return c.(*ratls.Conn), nil
	}
	return &http.Client{Transport: ratls.DialFunc(dial).FramesTransport(dial)}
}

// newKeyRequester returns a function that requests a key, and keeps its connection open between calls.
func (k *keyNodes) newKeyRequester() func() error {
	c := k.newClient()
	return func() error { return workloadtest.Post(c, k.url, k.request, nil) }
}

// connectAndRequestKey requests a key over a new attested connection.
func (k *keyNodes) connectAndRequestKey() error {
	c := k.newClient()
	defer c.CloseIdleConnections()
	return workloadtest.Post(c, k.url, k.request, nil)
}
