package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// Audit returns the page of a policy's audit trail that follows req.After. The page is at least as new as the call. Audit checks
// that the records belong to the policy, but does not compare them with the transparency log.
//
// A refused statement gives an *api.Problem with api.CodeStatement, and a cursor beyond the end one with api.CodeBadRequest.
func (c *Client) Audit(ctx context.Context, req api.AuditRequest) (api.AuditPage, error) {
	if err := req.Check(); err != nil {
		return api.AuditPage{}, err
	}
	var page api.AuditPage
	checkReply := func(uint64) error { return c.checkAuditPage(&page, &req) }
	if err := c.runCall(ctx, call{http.MethodPost, pathPolicies + "/audit", req, &page, checkReply}); err != nil {
		return api.AuditPage{}, err
	}
	return page, nil
}

func (c *Client) checkAuditPage(page *api.AuditPage, req *api.AuditRequest) error {
	if page.ClusterID != c.cfg.ClusterID || page.Next.Policy != req.Policy {
		return fmt.Errorf("the response is for policy %s of cluster %s", page.Next.Policy, page.ClusterID)
	}
	if page.More && page.Next == req.After {
		return errors.New("the cursor does not advance")
	}
	before := page.Next.Number - uint64(len(page.Lines)) // the number before the page's first line
	if page.Skipped > 0 && (req.Since <= 0 || page.Skipped > before) {
		return fmt.Errorf("the page skips %d lines, which the request does not allow", page.Skipped)
	}
	if want := req.After.Number + page.Skipped; len(page.Gaps) == 0 && before != want {
		return fmt.Errorf("the page begins after line %d instead of %d, and reports no gap", before, want)
	}
	constraint := policy.Governed(req.Policy).String()
	for i, line := range page.Lines {
		record, err := api.ParseRecord(line.Record)
		if err != nil {
			return err
		}
		inOrder := line.Number == before+uint64(i)+1
		if !inOrder || record.ClusterID != c.cfg.ClusterID || record.Constraint != constraint {
			return fmt.Errorf("line %d is out of order, or belongs to another policy", line.Number)
		}
	}
	return nil
}

// NodeRefusals is one member's answer to Client.Refusals.
type NodeRefusals struct {
	Slot   string
	Err    error  // why the member's refusals are unknown; the fields below are then zero
	Server api.ID // changes when the node restarts, which resets its counts
	api.AuditRefusals
}

var errNotReached = errors.New("kds client: the node answers at none of the known addresses")

// Refusals asks every member which requests it has refused under a policy. It returns one element for each member, sorted by slot.
// It tries each known address once, and waits at most Config.AttemptTimeout for the answers.
func (c *Client) Refusals(ctx context.Context, req api.AuditRequest) ([]NodeRefusals, error) {
	if err := req.Check(); err != nil {
		return nil, err
	}
	if c.cfg.AnyMember {
		return nil, errAnyMember
	}
	cluster, err := c.Cluster(ctx) // also updates the members' addresses
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.ctx, cancel)()
	addresses := c.endpoints.orderForCall()
	answers := make(chan NodeRefusals, len(addresses))
	for _, address := range addresses {
		go func() { answers <- c.fetchRefusals(ctx, address, req, cluster.Members) }()
	}

	nodes := refusalsBySlot{}
	for _, m := range cluster.Members {
		nodes.expectSlot(m.Slot)
	}
	for range addresses {
		nodes.addAnswer(<-answers)
		if nodes.allAnswered() {
			break
		}
	}
	var list []NodeRefusals
	for _, slot := range slices.Sorted(maps.Keys(nodes)) {
		list = append(list, nodes[slot])
	}
	return list, nil
}

// fetchRefusals asks one address. An answer counts for the slot that the handshake has proved, because a host can forward one
// member's address to another member. A failure counts for the member that has the address, if any.
func (c *Client) fetchRefusals(ctx context.Context, address string, req api.AuditRequest, members []api.Member) NodeRefusals {
	var reply api.AuditRefusals
	cl := call{http.MethodPost, pathPolicies + "/refusals", req, &reply, func(uint64) error {
		if reply.ClusterID != c.cfg.ClusterID || reply.Policy != req.Policy {
			return fmt.Errorf("the response is for policy %s of cluster %s", reply.Policy, reply.ClusterID)
		}
		return nil
	}}
	answer := c.fetchAnswer(ctx, address, cl)
	slot := c.endpoints.slotOf(answer.server)
	err := answer.decodeAndCheck(ctx, cl)
	if err == nil {
		return NodeRefusals{Slot: slot, Server: answer.server, AuditRefusals: reply}
	}
	for _, m := range members {
		if slot == "" && m.APIAddr == address {
			slot = m.Slot
		}
	}
	return NodeRefusals{Slot: slot, Err: err}
}

// refusalsBySlot holds the best answer of each member so far.
type refusalsBySlot map[string]NodeRefusals

func (r refusalsBySlot) expectSlot(slot string) {
	if _, known := r[slot]; !known {
		r[slot] = NodeRefusals{Slot: slot, Err: errNotReached}
	}
}

func (r refusalsBySlot) addAnswer(answer NodeRefusals) {
	for _, slot := range answer.Slots { // a quorum has confirmed this list, unlike that of Cluster
		r.expectSlot(slot)
	}
	if r[answer.Slot].Err != nil {
		r[answer.Slot] = answer
	}
}

func (r refusalsBySlot) allAnswered() bool {
	for _, node := range r {
		if node.Err != nil {
			return false
		}
	}
	return true
}
