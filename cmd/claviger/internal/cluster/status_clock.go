package cluster

import (
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
)

const (
	clockShown = 10  // seconds; a smaller difference may be the delay of the network
	clockWrong = 120 // seconds; at five minutes, nodes refuse fresh evidence of AWS
)

const clockAdvice = "Check this machine's clock first, and then the nodes' time servers: see docs/how-to/troubleshooting.md"

func (h *MemberHealth) clockError() int64 { return max(h.ClockAhead, -h.ClockAhead) }

func (h *MemberHealth) writeClock(table cli.Rows) {
	direction := "ahead of"
	if h.ClockAhead < 0 {
		direction = "behind"
	}
	switch by := time.Duration(h.clockError()) * time.Second; {
	case h.clockError() >= clockWrong:
		table.Add("", "          WRONG CLOCK: %s %s this machine's. %s", by, direction, clockAdvice)
	case h.clockError() >= clockShown:
		table.Add("", "          its clock is %s %s this machine's", by, direction)
	}
}

// clocksAgainst returns the other slots with a wrong clock, if they could refuse a node that reboots and so has the right time.
// They could if one of them leads, or if most clocks are wrong. The only node with a wrong clock may stop, because that corrects it.
func (c *View) clocksAgainst(slot string) (others []string) {
	wrong, leads := 0, false
	for i, h := range c.Health {
		if h.clockError() < clockWrong {
			continue
		}
		if wrong++; h.Slot != slot {
			others, leads = append(others, h.Slot), leads || c.Members[i].Leader
		}
	}
	if leads || 2*wrong > len(c.Health) {
		return others
	}
	return nil
}
