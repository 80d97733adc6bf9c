package audittrail

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// The reasons for gaps among the refusals. Package api has those for gaps among the releases.
const (
	gapNodeStarted = "node_started"
	gapNodeSilent  = "node_silent"
	gapNodeRemoved = "node_removed"
	gapDropped     = "refusals_dropped"
)

// nodeCursor says which refusals of one node have been printed. A node only counts, so new refusals are differences of counts.
type nodeCursor struct {
	Server api.ID            `json:"server,omitzero"` // changes with each start of the node
	Rows   map[uint64]uint64 `json:"rows,omitempty"`  // the count of each row, by its number
	Total  uint64            `json:"total"`           // of all refusals, including those in gaps

	silent bool // this run has reported that the node does not answer
}

func nodeGap(slot, reason, format string, args ...any) line {
	return line{Outcome: gap, Node: slot, Reason: reason, Detail: "node " + slot + " " + fmt.Sprintf(format, args...)}
}

// advanceRefusals returns the gaps and refusals that are new since the cursor, and moves the cursor past them.
func (c *cursor) advanceRefusals(nodes []client.NodeRefusals, policyCreated time.Time) (lines []line) {
	previous := c.Nodes
	c.Nodes = map[string]nodeCursor{}
	for _, node := range nodes {
		position := previous[node.Slot]
		lines = append(lines, position.advance(node, policyCreated)...)
		c.Nodes[node.Slot] = position
		delete(previous, node.Slot)
	}
	for _, slot := range slices.Sorted(maps.Keys(previous)) {
		lines = append(lines, nodeGap(slot, gapNodeRemoved, "has left the cluster, and its last refusals are lost"))
	}
	slices.SortStableFunc(lines, func(a, b line) int { return a.Time.Compare(b.Time) }) // gaps have no time yet, and come first
	return lines
}

func (c *nodeCursor) advance(node client.NodeRefusals, policyCreated time.Time) (lines []line) {
	wasSilent := c.silent
	c.silent = node.Err != nil
	if c.silent && wasSilent {
		return nil
	}
	if c.silent {
		return []line{nodeGap(node.Slot, gapNodeSilent, "did not report its refusals: %v", node.Err)}
	}
	if c.Server != node.Server {
		started := node.Since.UTC().Truncate(time.Second)
		restarted := !c.Server.IsZero()
		if restarted || started.After(policyCreated) {
			l := nodeGap(node.Slot, gapNodeStarted, "started at %s, and knows no earlier refusals", started.Format(time.RFC3339))
			l.Until = started
			lines = append(lines, l)
		}
		*c = nodeCursor{Server: node.Server}
	}
	return append(lines, c.advanceCounts(node)...)
}

func (c *nodeCursor) advanceCounts(node client.NodeRefusals) (lines []line) {
	printed := c.Total
	total := node.Dropped
	counts := map[uint64]uint64{}
	for _, row := range node.Rows {
		total += row.Count
		counts[row.Number] = row.Count
		if before := c.Rows[row.Number]; row.Count > before {
			lines = append(lines, refusalLine(node.Slot, row, row.Count-before))
			printed += row.Count - before
		}
	}
	if total > printed {
		l := nodeGap(node.Slot, gapDropped, "had no space for the details of %d of its refusals", total-printed)
		l.Count = total - printed
		lines = append(lines, l)
	}
	c.Rows = counts
	c.Total = total
	return lines
}

func refusalLine(slot string, row api.AuditRefusal, count uint64) line {
	return line{
		Time:      row.Last.UTC(),
		Outcome:   refused,
		Kind:      row.Kind,
		Name:      row.Name,
		BuildID:   buildmatch.IDOfRecord(row.Build),
		Build:     row.Build,
		Machine:   row.Platform,
		TCB:       row.Status,
		Node:      slot,
		Count:     count,
		Code:      row.Code,
		Clauses:   row.Clauses,
		FirstTime: row.First.UTC(),
	}
}
