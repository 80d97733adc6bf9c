package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/vaulttest"
	"github.com/claviger/claviger/internal/pause"
)

// BenchmarkWavesOfVault gives three Vault servers the waves of TestMaintenanceWaves. Unlike Claviger's nodes, they keep their disks. The
// benchmark unseals them as soon as they listen, which stands in for auto-unseal.
func BenchmarkWavesOfVault(b *testing.B) {
	if _, err := exec.LookPath("vault"); err != nil {
		b.Skip("SKIPPED: there is no vault in the PATH")
	}
	b.Run("away-for-one-call", func(b *testing.B) { playVaultWaves(b, (*waveLoad).awaitNewCalls) })
	b.Run("back-at-once", func(b *testing.B) { playVaultWaves(b, func(*waveLoad) {}) })
}

func playVaultWaves(b *testing.B, whileStopped func(*waveLoad)) {
	v := vaulttest.Start(b, func(address string) string { return address })
	load := startWaveLoad(b, []*waveCaller{
		newVaultCaller(v, "a data key", "transit/datakey/plaintext/app", map[string]any{}),
		newVaultCaller(v, "a write to KV", "kv/data/waves", map[string]any{"data": map[string]any{"password": "secret"}}),
	})
	random := rand.New(rand.NewPCG(*waveSeed, 0))
	for wave := range *waveCount {
		stopping := chooseTwoNodes(random, wave, v.AwaitHealthy(b))
		load.awaitNewCalls()
		terminateTogether(b, v.Nodes[stopping[0]], v.Nodes[stopping[1]])
		whileStopped(load)
		for _, node := range stopping {
			v.StartNode(b, node)
		}
		for _, node := range stopping {
			v.Unseal(b, node)
		}
	}
	v.AwaitHealthy(b)
	load.awaitNewCalls()
	load.stop()
	b.ReportMetric(0, "ns/op")
	fmt.Printf("%s, %d waves:\n%s\n", b.Name(), *waveCount, load.summary())
}

// newVaultCaller returns a caller that behaves like Claviger's client, which Vault's own does not: until its deadline, it tries the next
// server after each failure, and after a second without an answer.
func newVaultCaller(v *vaulttest.Vault, name, path string, body any) *waveCaller {
	httpClient := v.NewClient()
	urls := v.URLs
	token := v.RootToken
	node := 0
	return &waveCaller{name: name, gap: waveCallGap, call: func(ctx context.Context) error {
		deadline, _ := ctx.Deadline()
		for {
			httpClient.Timeout = max(time.Millisecond, min(time.Second, time.Until(deadline)))
			server := vaulttest.Vault{URL: urls[node]}
			err := server.Send(httpClient, "POST", path, token, body, nil)
			if err == nil || pause.For(ctx, waveCallGap) != nil {
				return err
			}
			node = (node + 1) % len(urls)
		}
	}}
}
