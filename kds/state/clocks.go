package state

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

const kindTellClock = 62

// oldCAsKeptSeconds is how long the CAs of earlier generations stay in the bundle. All certificates that they issued have
// expired by then.
const oldCAsKeptSeconds = int64(govern.MaxLifetime/time.Second) + 2*3600

// TellClock records the time of a member's clock. A host can set its node's clock. So a node issues certificates only if its clock
// is close to the agreed time (see agreedTime). Members report their clocks only while clients ask for certificates.
type TellClock struct {
	_    struct{} `cbor:",toarray"`
	Slot string
	Time int64 // Unix seconds
	Asks bool  // asks the other members to report their clocks
}

// clockReport is the last TellClock of a member.
type clockReport struct {
	_     struct{} `cbor:",toarray"`
	Slot  string
	Time  int64
	Round uint64 // authority.Round after the report
}

// authority is the state of the cluster's CA.
type authority struct {
	_      struct{}      `cbor:",toarray"`
	Clocks []clockReport // by slot
	Round  uint64        // how often members have asked for reports
	Lead   uint64        // see api.ClockLead; 0: the default
	Oldest uint64        // generation of the oldest CA in the bundle; 0: no certificate was issued
	Until  int64         // when the older CAs leave the bundle, in Unix seconds; 0: not set yet in this epoch
}

// Authority is the state that a node needs to issue certificates. It is also the result of TellClock.
type Authority struct {
	Agreed time.Time     // the latest time that a majority of the members' clocks have reached; zero if too few have reported
	Lead   time.Duration // see api.ClockLead
	Oldest uint64        // generation of the oldest CA in the bundle
	Told   time.Time     // the last report of this member; zero if it has not reported
	Asked  bool          // another member waits for this member's clock

	// AtLeast and AtMost bound the median of the members' clocks, by the reports since the round of this member's last one. An
	// older report may be from a clock that has been corrected since. Each is zero while too few members have answered.
	AtLeast, AtMost time.Time
}

func (*TellClock) kindNumber() uint64    { return kindTellClock }
func (*TellClock) requiredLevel() uint64 { return LevelSecrets }

func (e *TellClock) checkWellFormed() error {
	if !api.ValidSlot(e.Slot) || e.Time <= 0 || e.Time > maxUnix {
		return fmt.Errorf("%w: the clock of slot %.40q at %d", ErrEntry, e.Slot, e.Time)
	}
	return nil
}

func (a *authority) findClock(slot string) (at int, found bool) {
	return slices.BinarySearchFunc(a.Clocks, slot, func(c clockReport, slot string) int { return cmp.Compare(c.Slot, slot) })
}

// recordClock replaces a member's last report. The new time may be earlier, so that a wrong clock can be corrected.
func (d *data) recordClock(e *TellClock) (any, error) {
	if _, member := d.findSlot(e.Slot); !member {
		return nil, ErrSlot
	}
	a := &d.authority
	if e.Asks {
		a.Round++
	}
	at, found := a.findClock(e.Slot)
	if a.Clocks = slices.Clone(a.Clocks); !found {
		a.Clocks = slices.Insert(a.Clocks, at, clockReport{})
	}
	a.Clocks[at] = clockReport{Slot: e.Slot, Time: e.Time, Round: a.Round}
	switch agreed := d.agreedTime(); {
	case agreed == 0:
	case a.Oldest == 0 || (a.Until != 0 && agreed >= a.Until):
		a.Oldest = d.generation
	case a.Until == 0:
		a.Until = agreed + oldCAsKeptSeconds
	}
	return d.authorityFor(e.Slot), nil
}

// agreedTime returns the latest time that a majority of the members' clocks have reached, according to their reports. It returns 0
// if too few members have reported. After a recovery, a slot counts only when a node has joined it or has reported a time for it.
func (d *data) agreedTime() int64 {
	var times []int64
	for _, m := range d.members {
		if at, found := d.authority.findClock(m.Slot); found {
			times = append(times, d.authority.Clocks[at].Time)
		} else if m.Admitted > 0 {
			times = append(times, 0)
		}
	}
	if slices.Sort(times); len(times) == 0 {
		return 0
	}
	return times[(len(times)-1)/2]
}

// boundsSince counts the reports of a round and of all later ones. Any host can begin a round, so that must not void the others' reports.
func (d *data) boundsSince(round uint64) (atLeast, atMost time.Time) {
	a, members := &d.authority, 0
	var times []int64
	for _, m := range d.members {
		at, found := a.findClock(m.Slot)
		if found || m.Admitted > 0 {
			members++
		}
		if found && a.Clocks[at].Round >= round {
			times = append(times, a.Clocks[at].Time)
		}
	}
	if slices.Sort(times); len(times) <= members/2 {
		return atLeast, atMost
	}
	return time.Unix(times[len(times)-1-members/2], 0).UTC(), time.Unix(times[members/2], 0).UTC()
}

func (d *data) authorityFor(slot string) Authority {
	a := &d.authority
	out := Authority{Lead: time.Duration(cmp.Or(a.Lead, api.DefaultClockLead)) * time.Hour, Oldest: cmp.Or(a.Oldest, d.generation), Asked: a.Round > 0}
	if agreed := d.agreedTime(); agreed > 0 {
		out.Agreed = time.Unix(agreed, 0).UTC()
	}
	round := a.Round
	if at, found := a.findClock(slot); found {
		out.Told, out.Asked = time.Unix(a.Clocks[at].Time, 0).UTC(), a.Clocks[at].Round < a.Round
		round = a.Clocks[at].Round
	}
	out.AtLeast, out.AtMost = d.boundsSince(round)
	return out
}

// Authority returns the state of the CA as a member sees it.
func (m *Machine) Authority(slot string) Authority {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.authorityFor(slot)
}

func (a *authority) forgetClock(slot string) {
	a.Clocks = withoutMatches(a.Clocks, func(c clockReport) bool { return c.Slot == slot })
}

// afterRecovery returns the CA state that a new epoch begins with. Pass the newest root generation of the old state. If the
// recovery loses entries, the CA of this generation stays in the bundle. It may have issued certificates whose records were lost.
func (a authority) afterRecovery(generation uint64, lost bool) authority {
	next := authority{Lead: a.Lead, Oldest: a.Oldest}
	if lost && a.Oldest == 0 {
		next.Oldest = generation
	}
	return next
}

func (a *authority) checkRestored(d *data) error {
	if a.Oldest > d.generation || a.Until < 0 || (a.Lead != 0 && (&api.ClockLead{Hours: a.Lead}).Check() != nil) {
		return errSecretRows
	}
	for i, c := range a.Clocks {
		_, member := d.findSlot(c.Slot)
		if !member || (i > 0 && a.Clocks[i-1].Slot >= c.Slot) || c.Round > a.Round || (&TellClock{Slot: c.Slot, Time: c.Time}).checkWellFormed() != nil {
			return errSecretRows
		}
	}
	return nil
}
