package state

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// oldCAsKeptSeconds is how long the CAs of earlier root generations stay in the trust bundle: the longest lifetime of a
// certificate, plus a margin of two hours. All certificates that they issued have expired by then.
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
	Round uint64 // the value of authority.Round after the report
}

// authority is the state of the cluster's certificate authority. Each root generation has its own CA certificate.
type authority struct {
	_      struct{}      `cbor:",toarray"`
	Clocks []clockReport // sorted by slot
	Round  uint64        // rises each time that a member asks for reports
	Lead   uint64        // Authority.Lead in hours; 0: the default
	Oldest uint64        // generation of the oldest CA in the trust bundle; 0: no certificate was issued
	Until  int64         // when the older CAs leave the bundle, in Unix seconds; 0: not set yet in this epoch
}

// Authority is the state that a node needs to issue certificates. It is also the result of TellClock.
type Authority struct {
	Agreed time.Time     // the latest time that a majority of the members' clocks have reached; zero if too few have reported
	Lead   time.Duration // how far an issue time may be ahead of the newest time that Intel has signed; see api.ClockLead
	Oldest uint64        // generation of the oldest CA in the bundle
	Told   time.Time     // the time in this member's last report; zero if it has not reported
	Asked  bool          // another member waits for this member's clock

	// AtLeast and AtMost are bounds on the median of the members' clocks. They use only the reports from the round of
	// this member's last report and from later rounds, because an older report may come from a clock that has been
	// corrected since. Both are zero while too few members have reported.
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
	a.Clocks = slices.Clone(a.Clocks)
	if !found {
		a.Clocks = slices.Insert(a.Clocks, at, clockReport{})
	}
	a.Clocks[at] = clockReport{Slot: e.Slot, Time: e.Time, Round: a.Round}

	d.updateTrustBundle()
	return d.authorityFor(e.Slot), nil
}

// updateTrustBundle starts the period for which the CAs of earlier generations stay in the bundle, and removes these CAs
// when the period has passed. It does nothing until the members have agreed on a time.
func (d *data) updateTrustBundle() {
	a := &d.authority
	agreed := d.agreedTime()
	if agreed == 0 {
		return
	}
	oldCAsExpired := a.Until != 0 && agreed >= a.Until
	switch {
	case a.Oldest == 0 || oldCAsExpired:
		a.Oldest = d.generation
	case a.Until == 0:
		a.Until = agreed + oldCAsKeptSeconds
	}
}

// agreedTime returns the latest time that a majority of the members' clocks have reached, according to their reports. It returns 0
// if too few members have reported. After a recovery, a slot counts only when a node has joined it or has reported a time for it.
func (d *data) agreedTime() int64 {
	var times []int64
	for _, m := range d.members {
		if at, found := d.authority.findClock(m.Slot); found {
			times = append(times, d.authority.Clocks[at].Time)
		} else if m.Admitted > 0 { // a member that has joined in this epoch but not reported counts with the earliest time
			times = append(times, 0)
		}
	}
	if len(times) == 0 {
		return 0
	}
	slices.Sort(times)
	return times[(len(times)-1)/2] // the lower median: a majority has reported this time or a later one
}

// medianBoundsSince returns bounds on the median of the members' clocks, or zero times if too few have reported. It uses
// the reports of the given round and of all later rounds. Any host can begin a new round, so a new round must not
// invalidate the reports of the other members.
func (d *data) medianBoundsSince(round uint64) (atLeast, atMost time.Time) {
	a := &d.authority
	members := 0
	var times []int64
	for _, m := range d.members {
		at, found := a.findClock(m.Slot)
		if found || m.Admitted > 0 { // count the same members as agreedTime
			members++
		}
		if found && a.Clocks[at].Round >= round {
			times = append(times, a.Clocks[at].Time)
		}
	}
	minority := members / 2 // the largest number of members that is not a majority
	if len(times) <= minority {
		return time.Time{}, time.Time{}
	}
	slices.Sort(times)
	atLeast = time.Unix(times[len(times)-1-minority], 0).UTC() // a majority has reported this time or a later one
	atMost = time.Unix(times[minority], 0).UTC()               // a majority has reported this time or an earlier one
	return atLeast, atMost
}

func (d *data) authorityFor(slot string) Authority {
	a := &d.authority
	out := Authority{
		Lead:   time.Duration(cmp.Or(a.Lead, api.DefaultClockLead)) * time.Hour,
		Oldest: cmp.Or(a.Oldest, d.generation),
		Asked:  a.Round > 0, // for a member that has never reported; replaced below if it has
	}
	if agreed := d.agreedTime(); agreed > 0 {
		out.Agreed = time.Unix(agreed, 0).UTC()
	}
	round := a.Round
	if at, found := a.findClock(slot); found {
		report := a.Clocks[at]
		out.Told = time.Unix(report.Time, 0).UTC()
		out.Asked = report.Round < a.Round
		round = report.Round
	}
	out.AtLeast, out.AtMost = d.medianBoundsSince(round)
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
// recovery loses entries, the CA of that generation stays in the bundle even if no certificate is on record, because the lost
// entries may have recorded some.
func (a authority) afterRecovery(generation uint64, losesEntries bool) authority {
	next := authority{Lead: a.Lead, Oldest: a.Oldest}
	if losesEntries && a.Oldest == 0 {
		next.Oldest = generation
	}
	return next
}

// checkRestored refuses values from a snapshot that Apply cannot produce.
func (a *authority) checkRestored(d *data) error {
	if a.Oldest > d.generation || a.Until < 0 {
		return errSecretRows
	}
	if lead := (api.ClockLead{Hours: a.Lead}); a.Lead != 0 && lead.Check() != nil {
		return errSecretRows
	}
	for i, c := range a.Clocks {
		_, isMember := d.findSlot(c.Slot)
		inOrder := i == 0 || a.Clocks[i-1].Slot < c.Slot
		entry := TellClock{Slot: c.Slot, Time: c.Time}
		if !isMember || !inOrder || c.Round > a.Round || entry.checkWellFormed() != nil {
			return errSecretRows
		}
	}
	return nil
}
