package state

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// Rationed records releases as Releases does, and counts those for constraints against the quota of the node that has decided. Below
// LevelQuotas there are no quotas.
type Rationed struct {
	_        struct{} `cbor:",toarray"`
	Slot     string   // of the node
	Time     int64    // Unix seconds, by its clock
	Releases Releases
}

// clockAhead is how far the clock of a node may be ahead of what others say of the time, where quotas are concerned: see latest. So a host whose
// clock runs too fast gains a day and a half, once.
const clockAhead = 36 * 60 * 60

// day is in seconds. A quota is for a day, and comes back evenly.
const day = 24 * 60 * 60

// NodeUse is what a node has used of its quota for constraints.
type NodeUse struct {
	_     struct{} `cbor:",toarray"`
	Slot  string
	Since int64  // Unix seconds: until then all that came back is counted
	Used  uint64 // in parts of a release, day of them in each: so many come back in a second as the quota has releases
}

// quotas are the operators' word on releases, and what has been used.
type quotas struct {
	_    struct{}          `cbor:",toarray"`
	Set  api.ReleaseQuotas // zero: the default
	Uses []NodeUse         // by slot
}

func (q *quotas) inForce() api.ReleaseQuotas {
	if q.Set == (api.ReleaseQuotas{}) {
		return api.DefaultReleaseQuotas()
	}
	return q.Set
}

// at returns what is used at a time. An earlier one than before brings nothing back. All of a quota is back within a day, also where it was
// lowered below what is used.
func (u NodeUse) at(now int64, quota uint64) NodeUse {
	if now > u.Since {
		u.Used = min(u.Used, quota*day)
		u.Used -= min(u.Used, uint64(min(now-u.Since, day))*quota)
		u.Since = now
	}
	return u
}

// free is how many releases are left.
func (u NodeUse) free(quota uint64) uint64 {
	return (quota*day - min(u.Used, quota*day)) / day
}

func (q *quotas) find(slot string) (at int, found bool) {
	return slices.BinarySearchFunc(q.Uses, slot, func(u NodeUse, slot string) int { return cmp.Compare(u.Slot, slot) })
}

// useOf returns what a node has used at a time by its clock.
func (d *data) useOf(slot string, now int64) NodeUse {
	at, found := d.quotas.find(slot)
	if !found { // a clock that is ahead gains nothing yet
		return NodeUse{Slot: slot, Since: now}
	}
	return d.quotas.Uses[at].at(min(now, d.latest(slot)), d.quotas.inForce().Constraints)
}

// latest is the latest time that a node can claim. Intel issues collateral every day, and the time floor rises with it. But AMD's lists are for a
// year, and sites without a network have old ones. There the clocks of other nodes count as well. A node without others has its own clock only.
func (d *data) latest(slot string) int64 {
	latest := d.floor
	for i := range d.quotas.Uses {
		if u := &d.quotas.Uses[i]; u.Slot != slot || len(d.members) == 1 {
			latest = max(latest, u.Since)
		}
	}
	return latest + clockAhead
}

func (*Rationed) kind() uint64    { return kindRationed }
func (e *Rationed) needs() uint64 { return max(LevelQuotas, e.Releases.needs()) }

func (e *Rationed) check() error {
	if !api.ValidSlot(e.Slot) || e.Time <= 0 || e.Time > maxUnix {
		return fmt.Errorf("%w: releases of slot %.40q at %d", ErrEntry, e.Slot, e.Time)
	}
	return e.Releases.check()
}

// rationed records releases as far as the quota of their node goes.
func (d *data) rationed(e *Rationed) (any, error) {
	if _, member := d.slot(e.Slot); !member {
		return nil, ErrSlot
	}
	use := d.useOf(e.Slot, e.Time)
	free := use.free(d.quotas.inForce().Constraints)
	out := d.record(&e.Releases, free)
	for i, r := range out.Results {
		if r.Err == nil && !e.Releases.Decisions[e.Releases.Leaves[i].Decision].governed() {
			use.Used += day
		}
	}
	d.quotas.Uses = slices.Clone(d.quotas.Uses)
	if at, found := d.quotas.find(e.Slot); found {
		d.quotas.Uses[at] = use
	} else {
		d.quotas.Uses = slices.Insert(d.quotas.Uses, at, use)
	}
	return out, nil
}

// forget drops what a node has used whose slot is given up.
func (q *quotas) forget(slot string) {
	q.Uses = without(q.Uses, func(u NodeUse) bool { return u.Slot == slot })
}

// check finds what Apply would not have left behind.
func (q *quotas) check(d *data) error {
	if q.Set != (api.ReleaseQuotas{}) {
		if err := q.Set.Check(); err != nil {
			return err
		}
	}
	for i, u := range q.Uses {
		if _, member := d.slot(u.Slot); !member || i > 0 && q.Uses[i-1].Slot >= u.Slot || u.Since <= 0 || u.Since > maxUnix {
			return errors.New("quotas of no member, not in order, or of no time")
		}
	}
	return nil
}

// ReleaseQuotas returns how many keys each node releases in a day: zero below LevelQuotas, where there is no limit. Free is how many of those
// for constraints a node has left at a time by its clock.
func (m *Machine) ReleaseQuotas(slot string, now time.Time) (quotas api.ReleaseQuotas, free uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.d.level < LevelQuotas {
		return quotas, 0
	}
	quotas = m.d.quotas.inForce()
	return quotas, m.d.useOf(slot, now.Unix()).free(quotas.Constraints)
}

// ReleaseUse returns what the nodes have used of their quotas for constraints.
func (m *Machine) ReleaseUse(now time.Time) (list []api.ReleaseUse) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	quota := m.d.quotas.inForce().Constraints
	for _, u := range m.d.quotas.Uses {
		if used := quota - min(quota, m.d.useOf(u.Slot, now.Unix()).free(quota)); used > 0 {
			list = append(list, api.ReleaseUse{Slot: u.Slot, Used: used})
		}
	}
	return list
}
