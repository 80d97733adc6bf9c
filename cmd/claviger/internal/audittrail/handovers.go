package audittrail

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/claviger/claviger/kds/govern"
)

// gapHandedOver is the reason of a gap that never ends: the build that has handed over a key still derives it under its own
// constraint, and keys without a policy leave no line.
const gapHandedOver = "handed_over"

// historyCursor says how many of the policy's statements have been searched for handovers.
type historyCursor struct {
	Epoch      uint64 `json:"epoch"`
	Statements uint64 `json:"statements"`
}

// advance returns a gap for each handover that is new since the cursor, and moves the cursor past them. The cluster lists only
// recent statements, so those that were never searched are a gap too.
func (c *historyCursor) advance(epoch uint64, history []govern.Event) (lines []line) {
	if c.Epoch != epoch { // a restore uses the numbers of lost statements again
		*c = historyCursor{Epoch: epoch}
	}
	var unlisted uint64
	for _, e := range history {
		if e.Number <= c.Statements {
			continue
		}
		unlisted += e.Number - c.Statements - 1
		c.Statements = e.Number
		if e.Kind == govern.SettleHandover && !e.Handover.Reject {
			lines = append(lines, handoverGap(e))
		}
	}
	if unlisted > 0 {
		detail := fmt.Sprintf("the cluster no longer lists %d of the policy's statements. If one was a handover, "+
			"the old build obtains that key without a line here; see 'claviger key inventory'", unlisted)
		lines = append(lines, line{Outcome: gap, Reason: gapHandedOver, Detail: detail})
	}
	return lines
}

func handoverGap(e govern.Event) line {
	var names []string
	for _, key := range e.Handover.Keys {
		names = append(names, strconv.Quote(key.Name))
	}
	detail := fmt.Sprintf("a build has handed over %s (statement %d of the policy). It can obtain version 1 on any machine "+
		"without a line here, even after its revocation", strings.Join(names, ", "), e.Number)
	return line{Outcome: gap, Reason: gapHandedOver, Detail: detail}
}
