// Package holder provides what a process needs to request keys from a cluster: the constraint that describes the running code,
// a client, and the waits of its start. It is separate from package platform, because key nodes need neither.
package holder

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/addressbook"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/policy"
)

// Constraint returns the constraint that only the running code satisfies. An SEV-SNP guest cannot identify its own code. That is no
// error if the workload has another constraint, and the result is then empty.
func Constraint(ctx context.Context, tee enclave.TEE, hasOther bool) (string, error) {
	own, err := seal.Unique(ctx, tee)
	if hasOther && errors.Is(err, policy.ErrUnknownKernel) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	return own[0], nil
}

// Client returns a client for the cluster that p describes. It honours the minimums of the cluster file. The caller closes it.
func Client(p *platform.Place) (*client.Client, error) {
	cfg := client.Config{
		ClusterID:          p.Cluster.ClusterID,
		Endpoints:          p.Cluster.Endpoints,
		Root:               p.Root,
		MinEpoch:           p.Cluster.MinEpoch,
		MinNodePolicy:      p.Cluster.MinNodePolicy,
		MinNodePolicyEpoch: p.Cluster.MinNodePolicyEpoch,
		Attest:             p.QuoteAlone,
		Collateral:         p.OptionalCollateral,
		Clock:              p.Clock,
		Net:                p.Dial,
	}
	if p.Data != "" {
		cfg.MembersFile = filepath.Join(p.Data, addressbook.MembersFile)
	}
	return client.New(cfg)
}

// ExplainMinimums adds a remedy if the nodes are behind the cluster file's min_epoch or min_node_policy. It returns any
// other error unchanged.
func ExplainMinimums(err error) error {
	switch {
	case errors.Is(err, ratls.ErrEpoch):
		return fmt.Errorf("the nodes belong to an epoch before the cluster file's min_epoch, or before one that has "+
			"answered already. If a restore has replaced them, use the addresses of the current nodes. %s: %w",
			LowerEpochAdvice, err)
	case errors.Is(err, client.ErrNodePolicy):
		return fmt.Errorf("the nodes show a node policy from before the cluster file's min_node_policy, so they may run "+
			"a revoked build. If the cluster was restored from an older snapshot, its operators must repair it, and sign "+
			"the node policy again with 'claviger cluster policy --renew --key KEY': %w", err)
	}
	return err
}

// LowerEpochAdvice is for operators who have lost all records of their latest epoch. Their restore then counts on from
// the snapshot's epoch.
const LowerEpochAdvice = "If the cluster was restored under a lower epoch number than it once had, its operators must " +
	"restore it again, and choose a higher one with 'claviger cluster recover approve --epoch'"

// ErrNoResponse means that a starting program has waited in vain for an answer from the cluster.
var ErrNoResponse = errors.New("no cluster node responded")

// maxNameLength is the maximum length of the name of a program or a map.
const maxNameLength = 64

// ValidName reports whether s can be the name of a program or a map.
func ValidName(s string) bool {
	for _, c := range []byte(s) {
		isLetter := 'a' <= c && c <= 'z'
		isDigit := '0' <= c && c <= '9'
		if !isLetter && !isDigit && c != '-' && c != '_' {
			return false
		}
	}
	return len(s) > 0 && len(s) <= maxNameLength
}
