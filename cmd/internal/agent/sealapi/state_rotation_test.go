package sealapi_test

import (
	"testing"

	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
)

// To another agent, a blob from before a rotation looks like a revoked build's forgery. Each refusal takes two seconds.
func TestOnlyItsWriterCommitsABlobWithAnOldKey(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	writerConfig, otherConfig := cluster.Guest("shop", "1h"), cluster.Guest("shop", "1h")
	writer, other := startAgent(t, writerConfig), startAgent(t, otherConfig)
	blob := writer.prepareState("", "1")
	cluster.Sign("shop", govern.Statement{Kind: govern.RotateKeys, Counter: 2})

	other.want("409 stale", "POST read-state/orders/count", blob)
	other.want("409 stale", "POST commit-state/orders/count", blob)
	writer.want("1", "POST commit-state/orders/count", blob)
	other.want("1", "POST read-state/orders/count", blob)
}
