package benchmarks

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// BenchmarkHundredThousandSecrets stores secrets of 200 bytes in a node, and reports the peak of its resident memory.
func BenchmarkHundredThousandSecrets(b *testing.B) {
	const secrets, writers = 100_000, 64
	w, alice := testcluster.New(b), governtest.New(1)
	w.StartNode("a", "--genesis")
	w.Claviger("cluster", "team", "acme", "--sim", "world.json", "--member", alice.Text(), "--key", "operator.key")
	w.Claviger("cluster", "rights", "acme", "--sim", "world.json", "--secrets-kib", fmt.Sprint(api.MaxSecretQuota>>10), "--key", "operator.key")
	constraint := w.ApprovePolicy(alice, "policy: acme/shop\napprovers: {threshold: 1, keys: ["+alice.Text()+"]}\n")
	id, err := api.ParseID(strings.TrimPrefix(constraint, "POLICY:"))
	if err != nil {
		b.Fatal(err)
	}
	world, err := sim.OpenWorld(filepath.Join(w.Dir, "world.json"))
	if err != nil {
		b.Fatal(err)
	}
	file, err := clusterfile.Read(filepath.Join(w.Dir, "cluster.json"))
	if err != nil {
		b.Fatal(err)
	}
	c, err := client.New(client.Config{ClusterID: file.ClusterID, Endpoints: file.Endpoints, Root: world.Root()})
	if err != nil {
		b.Fatal(err)
	}
	defer c.Close()
	for b.Loop() {
		var writing errgroup.Group
		writing.SetLimit(writers)
		for i := range secrets {
			writing.Go(func() error {
				write, err := c.DraftSecret(b.Context(), id, fmt.Sprintf("service-%06d/password", i), api.SecretBytes, make([]byte, 200), time.Now().Add(24*time.Hour))
				if err == nil {
					write.Signatures = governtest.Signatures([]byte(write.Statement), alice)
					_, err = c.WriteSecret(b.Context(), write)
				}
				return err
			})
		}
		if err := writing.Wait(); err != nil {
			b.Fatal(err)
		}
	}
	var peak float64
	if _, err := fmt.Sscan(texttest.ReadSetting(b, fmt.Sprintf("/proc/%d/status", w.Nodes["a"].Cmd.Process.Pid), "VmHWM:"), &peak); err != nil {
		b.Fatal(err)
	}
	b.ReportMetric(peak*1024/1e6, "MB-at-peak")
}
