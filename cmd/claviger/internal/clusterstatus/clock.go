package clusterstatus

import (
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// Thresholds for the difference between a member's clock and this machine's.
const (
	clockNoticeSeconds = 10  // a smaller difference may be only network delay, and is not shown
	clockWrongSeconds  = 120 // the clock counts as wrong; at five minutes, nodes refuse fresh AWS evidence
)

const clockAdvice = "Check this machine's clock first, and then the nodes' time servers: see docs/how-to/troubleshooting.md"

// clockError returns the absolute difference between the member's clock and this machine's, in seconds.
func (h *MemberHealth) clockError() int64 { return max(h.ClockAhead, -h.ClockAhead) }

func (h *MemberHealth) writeClock(table cli.Rows) {
	direction := "ahead of"
	if h.ClockAhead < 0 {
		direction = "behind"
	}
	by := time.Duration(h.clockError()) * time.Second
	switch {
	case h.clockError() >= clockWrongSeconds:
		table.Add("", "          WRONG CLOCK: %s %s this machine's. %s", by, direction, clockAdvice)
	case h.clockError() >= clockNoticeSeconds:
		table.Add("", "          its clock is %s %s this machine's", by, direction)
	}
}

// slotsWithBlockingClocks returns the other slots whose clocks are wrong, if they could keep the given slot's node from
// rejoining once it has rebooted with the correct time. That is the case if one of them is the leader, or if most clocks
// are wrong. If only the given slot's node has a wrong clock, it may be stopped, because the reboot corrects its clock.
func (c *View) slotsWithBlockingClocks(slot string) (others []string) {
	wrong := 0
	includesLeader := false
	for i, h := range c.Health {
		if h.clockError() < clockWrongSeconds {
			continue
		}
		wrong++
		if h.Slot != slot {
			others = append(others, h.Slot)
			includesLeader = includesLeader || c.Members[i].Leader
		}
	}
	if includesLeader || 2*wrong > len(c.Health) {
		return others
	}
	return nil
}
