package benchmarks

import (
	"encoding/json"
	"fmt"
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
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/kds/state"
)

// BenchmarkPolicyBesideVault is like BenchmarkBesideVault, but the key belongs to a policy, so each release also adds a line to the
// policy's audit trail. Vault writes its audit log in both benchmarks.
//
//	go test ./integration/benchmarks -run - -bench PolicyBesideVault -benchtime 5x -v
func BenchmarkPolicyBesideVault(b *testing.B) {
	if _, err := exec.LookPath("vault"); err != nil {
		b.Skip("SKIPPED: there is no vault in the PATH")
	}
	k := startKeyNodesWithPolicy(b)
	v := vaulttest.Start(b, func(address string) string { return address })
	for _, clients := range []int{1, 16, 256} {
		b.Run(fmt.Sprint("key/", clients), func(b *testing.B) {
			var ours, theirs []func() error
			for range clients {
				c := v.NewClient()
				ours = append(ours, k.newKeyRequester())
				theirs = append(theirs, func() error {
					return v.Send(c, "POST", "transit/datakey/plaintext/app", v.Token, map[string]any{"bits": 256}, nil)
				})
			}
			reportRatioToVault(b, ours, theirs)
		})
		b.Run(fmt.Sprint("connect/", clients), func(b *testing.B) {
			reportRatioToVault(b, slices.Repeat([]func() error{k.connectAndRequestKey}, clients), slices.Repeat([]func() error{v.LoginAndRead}, clients))
		})
	}
}

// reportRatioToVault runs both sets of calls in turns, and reports the median ratio of their rates.
func reportRatioToVault(b *testing.B, ours, theirs []func() error) {
	var ratios []float64
	for b.Loop() {
		ourRate := benchtest.CallsPerSecond(b, ours)
		theirRate := benchtest.CallsPerSecond(b, theirs)
		ratios = append(ratios, ourRate/theirRate)
		b.Logf("Claviger %5.0f/s, Vault %5.0f/s", ourRate, theirRate)
	}
	slices.Sort(ratios)
	b.ReportMetric(ratios[len(ratios)/2], "of-vault")
	b.ReportMetric(0, "ns/op")
}

func startKeyNodesWithPolicy(b *testing.B) *keyNodes {
	w := testcluster.New(b)
	leader, _ := startFileCluster(w, harness.Command(b, "clavigerd-sim"))
	request, err := json.Marshal(createAppPolicy(w))
	if err != nil {
		b.Fatal(err)
	}
	return &keyNodes{url: "https://" + leader.APIAddr + "/v1/keys", config: appChannelConfig(b, w.Dir), request: request}
}

// createAppPolicy creates a policy with an audit trail that allows the image "app", and returns a request for one of its keys.
func createAppPolicy(w *testcluster.Cluster) api.KeyRequest {
	approver := governtest.New(1)
	w.Claviger("cluster", "team", "ops", "--sim", "world.json", "--member", approver.Text(), "--key", "operator.key")
	w.Claviger("sim", "quote", "--sim", "world.json", "--machine", "app", "--image", "app", "--out", "app.bin")
	document := w.Claviger("policy", "new", "ops/app", "--approver", approver.Text(), "--from-quote", "app.bin")
	constraint := w.ApprovePolicy(approver, document)
	harness.Eventually(w.T, func() error { return checkHasAuditTrail(w) })
	return api.KeyRequest{Constraint: constraint, Name: "db", Purpose: "aes-256"}
}

func checkHasAuditTrail(w *testcluster.Cluster) error {
	var status struct{ Level uint64 }
	if err := json.Unmarshal([]byte(w.Claviger("cluster", "status", "--sim", "world.json", "--json")), &status); err != nil {
		return err
	}
	if status.Level < state.LevelAudit {
		return fmt.Errorf("feature level %d has no audit trail", status.Level)
	}
	return nil
}

// appChannelConfig launches an app on the simulator in dir, and returns its attested TLS configuration for the cluster there.
func appChannelConfig(b *testing.B, dir string) *ratls.Config {
	file, err := clusterfile.Read(filepath.Join(dir, "cluster.json"))
	if err != nil {
		b.Fatal(err)
	}
	world, err := sim.OpenWorld(filepath.Join(dir, "world.json"))
	if err != nil {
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
	return workloadtest.TLSConfig(b, world, file.ClusterID, client.ProtocolFrames, &ratls.Boot{Attest: ratls.Attester(app.Quote, world.Collateral)})
}
