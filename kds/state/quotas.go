package state

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// Rationed is like Releases, with a quota. Each key release for an inline constraint counts against the quota of the node
// that approved it. Below LevelQuotas there are no quotas.
type Rationed struct {
	_        struct{} `cbor:",toarray"`
	Slot     string   // of the node
	Time     int64    // Unix seconds, by its clock
	Releases Releases
}

// maxSecondsAhead is how far a node's clock may be ahead of other sources of time when its quota is refilled (see
// latestClaimableTime). So a host that sets its clock ahead gains at most the quota of a day and a half, and only once.
// Two hosts together can repeat that, and so can the host of a cluster with one node.
const maxSecondsAhead = 36 * 60 * 60

// secondsPerDay is also the period of a quota. A quota is a token bucket that refills evenly over one day.
const secondsPerDay = 24 * 60 * 60

// NodeUse is the used part of a node's quota for constraints.
type NodeUse struct {
	_     struct{} `cbor:",toarray"`
	Slot  string
	Since int64  // Unix seconds; Used includes the refills up to this time
	Used  uint64 // releases times secondsPerDay; with a quota of n releases, Used falls by n each second
}

// quotas holds the limits on releases that the operators have set, and the use of each node.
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

// refilledAt returns the use after the refills up to now. A time before Since refills nothing. The whole quota is available again
// within a day, even if operators have lowered the quota below the use.
func (u NodeUse) refilledAt(now int64, quota uint64) NodeUse {
	if now > u.Since {
		elapsed := uint64(min(now-u.Since, secondsPerDay))
		u.Used = min(u.Used, quota*secondsPerDay) // count at most a full quota as used
		u.Used -= min(u.Used, elapsed*quota)      // refill, but not below zero
		u.Since = now
	}
	return u
}

// releasesLeft returns how many whole releases remain of the quota.
func (u NodeUse) releasesLeft(quota uint64) uint64 {
	full := quota * secondsPerDay // in the unit of Used
	return (full - min(u.Used, full)) / secondsPerDay
}

func (q *quotas) findUse(slot string) (at int, found bool) {
	return slices.BinarySearchFunc(q.Uses, slot, func(u NodeUse, slot string) int { return cmp.Compare(u.Slot, slot) })
}

// useOf returns how much of its quota a node has used at the given time, which comes from that node's clock.
func (d *data) useOf(slot string, now int64) NodeUse {
	at, found := d.quotas.findUse(slot)
	if !found { // the quota is still full, so a clock that is ahead gains nothing
		return NodeUse{Slot: slot, Since: now}
	}
	now = min(now, d.latestClaimableTime(slot))
	return d.quotas.Uses[at].refilledAt(now, d.quotas.inForce().Constraints)
}

// latestClaimableTime returns the latest time up to which a node's quota may be refilled, because the host controls the
// node's clock. The bound follows the time floor, which rises with the collateral that Intel issues every day. But AMD's
// revocation lists are valid for a year, and sites without a network have old collateral. So the clocks of the other nodes
// raise the bound too. A cluster of one node has only that node's clock.
func (d *data) latestClaimableTime(slot string) int64 {
	latest := d.timeFloorUnix
	for i := range d.quotas.Uses {
		if u := &d.quotas.Uses[i]; u.Slot != slot || len(d.members) == 1 {
			latest = max(latest, u.Since)
		}
	}
	return latest + maxSecondsAhead
}

func (*Rationed) kindNumber() uint64      { return kindRationed }
func (e *Rationed) requiredLevel() uint64 { return max(LevelQuotas, e.Releases.requiredLevel()) }

func (e *Rationed) checkWellFormed() error {
	if !api.ValidSlot(e.Slot) || e.Time <= 0 || e.Time > maxUnix {
		return fmt.Errorf("%w: releases of slot %.40q at %d", ErrEntry, e.Slot, e.Time)
	}
	return e.Releases.checkWellFormed()
}

func (d *data) recordRationedReleases(e *Rationed, records [][]byte) (any, error) {
	if _, member := d.findSlot(e.Slot); !member {
		return nil, ErrSlot
	}
	use := d.useOf(e.Slot, e.Time)
	free := use.releasesLeft(d.quotas.inForce().Constraints)
	out := d.recordReleases(&e.Releases, records, free)
	for i, r := range out.Results {
		if r.Err == nil && !e.Releases.decisionOf(i).hasPolicy() {
			use.Used += secondsPerDay // one release, in the unit of Used
		}
	}
	d.quotas.Uses = slices.Clone(d.quotas.Uses)
	if at, found := d.quotas.findUse(e.Slot); found {
		d.quotas.Uses[at] = use
	} else {
		d.quotas.Uses = slices.Insert(d.quotas.Uses, at, use)
	}
	return out, nil
}

func (q *quotas) forgetSlot(slot string) {
	q.Uses = withoutMatches(q.Uses, func(u NodeUse) bool { return u.Slot == slot })
}

// checkRestored refuses values from a snapshot that Apply cannot produce.
func (q *quotas) checkRestored(d *data) error {
	if q.Set != (api.ReleaseQuotas{}) {
		if err := q.Set.Check(); err != nil {
			return err
		}
	}
	for i, u := range q.Uses {
		_, isMember := d.findSlot(u.Slot)
		inOrder := i == 0 || q.Uses[i-1].Slot < u.Slot
		validTime := u.Since > 0 && u.Since <= maxUnix
		if !isMember || !inOrder || !validTime {
			return errors.New("quotas of no member, not in order, or of no time")
		}
	}
	return nil
}

// ReleaseQuotas returns how many keys each node may release in a day, and how many releases for constraints the node in the
// slot has left. Pass the time on that node's clock. The quotas are zero below LevelQuotas, where there is no limit.
func (m *Machine) ReleaseQuotas(slot string, now time.Time) (quotas api.ReleaseQuotas, free uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.data.level < LevelQuotas {
		return quotas, 0
	}
	quotas = m.data.quotas.inForce()
	return quotas, m.data.useOf(slot, now.Unix()).releasesLeft(quotas.Constraints)
}

// ReleaseUse returns how much of its quota for constraints each node has used.
func (m *Machine) ReleaseUse(now time.Time) (list []api.ReleaseUse) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	quota := m.data.quotas.inForce().Constraints
	for _, u := range m.data.quotas.Uses {
		left := m.data.useOf(u.Slot, now.Unix()).releasesLeft(quota)
		if used := quota - min(quota, left); used > 0 {
			list = append(list, api.ReleaseUse{Slot: u.Slot, Used: used})
		}
	}
	return list
}
