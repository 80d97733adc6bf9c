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

// oldAuthorities is how long the CAs of earlier generations stay in the bundle, in seconds. All their certificates have ended by then.
const oldAuthorities = int64(govern.MaxLifetime/time.Second) + 2*3600

// TellClock records what a member's clock shows. Each host sets its node's clock, so certificates go by a majority of them. Members tell
// their clocks only while somebody asks for certificates.
type TellClock struct {
	_    struct{} `cbor:",toarray"`
	Slot string
	Time int64 // Unix seconds
	Asks bool  // the other members shall tell theirs
}

// toldClock is the last TellClock of a member.
type toldClock struct {
	_     struct{} `cbor:",toarray"`
	Slot  string
	Time  int64
	Round uint64 // authority.Round after it
}

// authority is the state of the cluster's CA.
type authority struct {
	_      struct{}    `cbor:",toarray"`
	Clocks []toldClock // by slot
	Round  uint64      // how often members have asked
	Lead   uint64      // see api.ClockLead; 0: the default
	Oldest uint64      // generation of the oldest CA in the bundle; 0: no certificate was issued
	Until  int64       // then the older CAs leave the bundle; 0: the epoch has no agreed time yet
}

// Authority is what a node needs to issue certificates. It is the result of TellClock, too.
type Authority struct {
	Agreed time.Time     // a majority of the members' clocks have reached it; zero if too few have told theirs
	Lead   time.Duration // see api.ClockLead
	Oldest uint64        // generation of the oldest CA in the bundle
	Told   time.Time     // by this member; zero if it has not
	Asked  bool          // another member waits for this member's clock
}

func (*TellClock) kind() uint64  { return kindTellClock }
func (*TellClock) needs() uint64 { return LevelSecrets }

func (e *TellClock) check() error {
	if !api.ValidSlot(e.Slot) || e.Time <= 0 || e.Time > maxUnix {
		return fmt.Errorf("%w: the clock of slot %.40q at %d", ErrEntry, e.Slot, e.Time)
	}
	return nil
}

func (a *authority) find(slot string) (at int, found bool) {
	return slices.BinarySearchFunc(a.Clocks, slot, func(c toldClock, slot string) int { return cmp.Compare(c.Slot, slot) })
}

// tellClock replaces a member's last word, also by an earlier time: a clock that was wrong can be set right.
func (d *data) tellClock(e *TellClock) (any, error) {
	if _, member := d.slot(e.Slot); !member {
		return nil, ErrSlot
	}
	a := &d.authority
	if e.Asks {
		a.Round++
	}
	at, found := a.find(e.Slot)
	if a.Clocks = slices.Clone(a.Clocks); !found {
		a.Clocks = slices.Insert(a.Clocks, at, toldClock{})
	}
	a.Clocks[at] = toldClock{Slot: e.Slot, Time: e.Time, Round: a.Round}
	switch agreed := d.agreedTime(); {
	case agreed == 0:
	case a.Oldest == 0 || a.Until != 0 && agreed >= a.Until:
		a.Oldest = d.generation
	case a.Until == 0:
		a.Until = agreed + oldAuthorities
	}
	return d.authorityFor(e.Slot), nil
}

// agreedTime is the latest time that a majority of the members have told, or 0. After a recovery, a slot counts once a node has joined it.
func (d *data) agreedTime() int64 {
	var times []int64
	for _, m := range d.members {
		if at, found := d.authority.find(m.Slot); found {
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

func (d *data) authorityFor(slot string) Authority {
	a := &d.authority
	out := Authority{Lead: time.Duration(cmp.Or(a.Lead, api.DefaultClockLead)) * time.Hour, Oldest: cmp.Or(a.Oldest, d.generation), Asked: a.Round > 0}
	if agreed := d.agreedTime(); agreed > 0 {
		out.Agreed = time.Unix(agreed, 0).UTC()
	}
	if at, found := a.find(slot); found {
		out.Told, out.Asked = time.Unix(a.Clocks[at].Time, 0).UTC(), a.Clocks[at].Round < a.Round
	}
	return out
}

// Authority returns the state of the CA as a member sees it.
func (m *Machine) Authority(slot string) Authority {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.d.authorityFor(slot)
}

// forget drops the clock of a slot that is given up.
func (a *authority) forget(slot string) {
	a.Clocks = without(a.Clocks, func(c toldClock) bool { return c.Slot == slot })
}

// recovered is the CA at the start of a new epoch, after one with a generation. Lost entries may have issued the first certificates.
func (a authority) recovered(generation uint64, lost bool) authority {
	next := authority{Lead: a.Lead, Oldest: a.Oldest}
	if lost && a.Oldest == 0 {
		next.Oldest = generation
	}
	return next
}

// check finds what Apply would not have left behind.
func (a *authority) check(d *data) error {
	if a.Oldest > d.generation || a.Until < 0 || a.Lead != 0 && (&api.ClockLead{Hours: a.Lead}).Check() != nil {
		return errSecretRows
	}
	for i, c := range a.Clocks {
		_, member := d.slot(c.Slot)
		if !member || i > 0 && a.Clocks[i-1].Slot >= c.Slot || c.Round > a.Round || (&TellClock{Slot: c.Slot, Time: c.Time}).check() != nil {
			return errSecretRows
		}
	}
	return nil
}
