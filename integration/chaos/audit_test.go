//go:build linux

package chaos

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/claviger/claviger/integration/internal/workloadtest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/policy"
)

// trailChecker reads the audit trail of the run's policy, and compares it with the receipts that clients have received.
//
// It reads after each round, long before the trail is full, and a run has no recovery. So no gap can explain a missing line.
type trailChecker struct {
	cluster    *chaosCluster
	constraint string
	request    api.AuditRequest // with the cursor
	lastIndex  uint64
	checks     int
	matched    int

	mu       sync.Mutex
	receipts []api.Receipt // since the last check
}

var chaosApprover = governtest.New(1)

// newTrailChecker creates a team, a policy that allows the clients' image, and a grant to read that policy's audit trail.
func newTrailChecker(ctx context.Context, s *chaosCluster, cl *client.Client) (*trailChecker, error) {
	ctx, cancel := context.WithTimeout(ctx, chaosHealLimit)
	defer cancel()
	if err := createChaosTeam(ctx, s, cl); err != nil {
		return nil, err
	}
	id, err := createChaosPolicy(ctx, s, cl)
	if err != nil {
		return nil, err
	}
	grant := govern.Statement{Claviger: govern.Label, Kind: govern.ReadAudit, Cluster: s.id, Epoch: 1, Policy: id, Name: "shop/orders"}
	grant.Expires = time.Now().Add(govern.MaxOpen / 2).Format(time.DateOnly)
	text, err := grant.Marshal()
	if err != nil {
		return nil, err
	}
	request := api.AuditRequest{Statement: string(text), Signature: chaosApprover.Sign(govern.Namespace, text), Policy: id}
	return &trailChecker{cluster: s, constraint: policy.Governed(id).String(), request: request}, nil
}

func createChaosTeam(ctx context.Context, s *chaosCluster, cl *client.Client) error {
	text, err := os.ReadFile(filepath.Join(s.dir, "operator.key"))
	if err != nil {
		return err
	}
	seed, err := hex.DecodeString(string(bytes.TrimSpace(text)))
	if err != nil {
		return err
	}
	view, err := cl.Cluster(ctx)
	if err != nil {
		return err
	}
	team := &api.Team{Name: "shop", Keys: [][]byte{chaosApprover.Wire()}, Policies: 1}
	statement, err := api.NewAdmin(s.id, view.Epoch, view.AdminSequence+1, team)
	if err != nil {
		return err
	}
	_, err = cl.Operate(ctx, api.AdminRequest{Statement: statement, Approvals: api.Approve(statement, ed25519.NewKeyFromSeed(seed))})
	return err
}

func createChaosPolicy(ctx context.Context, s *chaosCluster, cl *client.Client) (api.ID, error) {
	creation := govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: s.id, Document: &govern.Document{
		Policy:    "shop/orders",
		Allow:     []govern.Alternative{{SGX: &govern.SGX{Enclave: fmt.Sprintf("%x", workloadtest.OrdersImage.MREnclave())}}},
		Approvers: govern.Approvers{Threshold: 1, Keys: []string{chaosApprover.Text()}},
	}}
	text, err := creation.Marshal()
	if err != nil {
		return api.ID{}, err
	}
	reply, err := cl.Govern(ctx, api.StatementRequest{Statement: string(text), Signatures: governtest.Signatures(text, chaosApprover)})
	return reply.Policy, err
}

func (c *trailChecker) noteReceipt(r api.Receipt) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.receipts = append(c.receipts, r)
}

// checkReceipts requires exactly one line of the audit trail for each new receipt. The clients must be paused.
func (c *trailChecker) checkReceipts() error {
	lines, err := c.readNewLines()
	if err != nil {
		return fmt.Errorf("reading the audit trail: %w", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.receipts {
		line := lines[r.Index]
		if !bytes.Equal(line.Record, r.Record) || line.Opening != r.Opening {
			return fmt.Errorf("the audit trail has no line for the receipt of leaf %d", r.Index)
		}
		c.matched++
	}
	c.receipts = nil
	return nil
}

// readNewLines returns the lines after the cursor, by the index of their leaves. Each call asks the next node.
func (c *trailChecker) readNewLines() (map[uint64]api.AuditLine, error) {
	c.checks++
	cl, err := c.cluster.clientOf("shop-inspector", workloadtest.OrdersImage, c.cluster.slots[c.checks%len(c.cluster.slots)].home.api)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(context.Background(), chaosHealLimit)
	defer cancel()
	lines := map[uint64]api.AuditLine{}
	for {
		page, err := cl.Audit(ctx, c.request)
		if err != nil {
			return nil, err
		}
		if len(page.Gaps) > 0 {
			return nil, fmt.Errorf("it has gaps: %+v", page.Gaps)
		}
		for _, line := range page.Lines {
			if line.Index <= c.lastIndex {
				return nil, fmt.Errorf("line %d has leaf %d, after leaf %d", line.Number, line.Index, c.lastIndex)
			}
			c.lastIndex = line.Index
			lines[line.Index] = line
		}
		c.request.After = page.Next
		if !page.More {
			return lines, nil
		}
	}
}
