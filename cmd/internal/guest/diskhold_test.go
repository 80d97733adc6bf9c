//go:build linux

package guest

import (
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func TestNoDiskIsFormattedBeforeTheRepair(t *testing.T) {
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	cfg := cluster.Guest("shop", "1h")
	sess := &session{client: cfg.Client, keys: cfg.Sealing.PolicyKeys, policy: cfg.Policy, timeout: time.Minute, warn: func(string) {}}
	rotate := func() { cluster.Sign("shop", govern.Statement{Kind: govern.RotateKeys, Counter: 2}) }

	cluster.Lose(rotate)
	if _, reply, err := sess.keyForFormatting(t.Context(), "disk/data", api.Version{}); !errors.Is(err, workloadkeys.ErrUnconfirmed) {
		t.Errorf("after a lost rotation: got version %d and %v, want ErrUnconfirmed", reply.Version.Counter, err)
	}
	cluster.Confirm()
	rotate()
	if _, reply, err := sess.keyForFormatting(t.Context(), "disk/data", api.Version{}); err != nil || reply.Version.Counter != 2 {
		t.Errorf("after the repair: got version %d and %v, want version 2", reply.Version.Counter, err)
	}
}
