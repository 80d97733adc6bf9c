package functions

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// MostStatus bounds the projects in a Status, and the running calls.
const MostStatus = 50

// Status is what a function host tells the owner of its machine. So it has what the machine's host finds out without the enclave's help: ids,
// sizes, times, which requests came, and which of them were refused for a reason that it sees. It has no names and owners of projects, no
// settings and no callers, and does not tell a function's result from its error. Counts of what is sealed are rounded up to powers of two. When
// a project acts by itself is no secret, because the machine's host sets the clock and sees what happens.
//
// Nothing proves it: the machine's host can write what it likes.
type Status struct {
	// Release, Revision and Started are those of the process. Missing is the part that Reason is about, as in the metric claviger_missing.
	Release  string    `json:"release,omitempty"`
	Revision string    `json:"revision,omitempty"`
	Started  time.Time `json:"started,omitzero"`
	Now      time.Time `json:"now"`
	Ready    bool      `json:"ready"`
	Missing  string    `json:"missing,omitempty"`
	Reason   string    `json:"reason,omitempty"`

	Address  string          `json:"address,omitempty"` // at which other hosts reach this one
	Hosts    []PeerStatus    `json:"hosts,omitempty"`   // the others
	Calls    CallStatus      `json:"calls"`
	Memory   Share           `json:"memory"` // in whole MiB
	Disk     Share           `json:"disk"`
	Count    int             `json:"project_count"` // with files here
	Projects []ProjectStatus `json:"projects"`      // those with trouble first, then the busy ones, then the large ones
}

// Share is how much of something is in use.
type Share struct {
	Used  int64 `json:"used"`
	Limit int64 `json:"limit"`
}

// PeerStatus is another host of the same database.
type PeerStatus struct {
	Address string `json:"address"`
	Silent  int    `json:"silent_seconds,omitempty"` // without a sign of life
	Gone    bool   `json:"gone,omitempty"`           // others do its work
}

// CallStatus is about calls of all projects.
type CallStatus struct {
	InFlight int            `json:"in_flight"`
	Limit    int            `json:"limit"`
	Period   int            `json:"period_seconds"` // of the next three, up to now
	Outcomes map[string]int `json:"outcomes"`       // as in the metric claviger_fn_calls_total, and requests that found no room
	Half     int64          `json:"p50_ms"`         // half of the calls took no longer
	Most     int64          `json:"p99_ms"`
	Longest  []RunningCall  `json:"longest"`
}

// RunningCall is a call in flight.
type RunningCall struct {
	Project  string `json:"project_id"`
	Function string `json:"function,omitempty"` // absent where the project calls it by itself
	Millis   int64  `json:"milliseconds"`
	Waits    bool   `json:"waits,omitempty"` // for its turn
}

// ProjectStatus is about one project. The period is that of CallStatus.
type ProjectStatus struct {
	ID        string    `json:"project_id"`
	Bytes     int64     `json:"disk_bytes"`
	Sequence  uint64    `json:"sequence,omitempty"` // of its deployment
	Deployed  time.Time `json:"deployed,omitzero"`
	Deleted   bool      `json:"deleted,omitempty"`
	Calls     int       `json:"calls"`
	Refused   int       `json:"refused,omitempty"`
	Overtaken int       `json:"overtaken,omitempty"` // commits that another host was faster with
	Last      time.Time `json:"last_call,omitzero"`
	Refusal   Code      `json:"last_refusal,omitempty"`
	RefusedAt time.Time `json:"last_refused,omitzero"`
	Due       time.Time `json:"due,omitzero"`               // when it does something by itself next
	Accepted  int64     `json:"accepted_waiting,omitempty"` // calls that nobody waits for
	Oldest    time.Time `json:"waiting_since,omitzero"`
}

// Status says how the Host is. With prefixes, it has only the projects whose ids begin with one of them.
func (h *Host) Status(ctx context.Context, prefixes ...string) (*Status, error) {
	for _, p := range prefixes {
		if len(p) > 2*len(ProjectID{}) || strings.Trim(p, "0123456789abcdef") != "" {
			return nil, fmt.Errorf("%w: an id of a project begins with hexadecimal digits in lower case", ErrFormat)
		}
	}
	if len(prefixes) > MostStatus {
		return nil, fmt.Errorf("%w: %d projects", ErrTooLarge, len(prefixes))
	}
	s := &Status{
		Now: h.cfg.Clock().UTC(), Calls: h.lately.status(), Address: h.cfg.Address,
		Memory: Share{(h.budget.Used() + 1<<20 - 1) &^ (1<<20 - 1), h.budget.Limit()},
	}
	s.Calls.InFlight, s.Calls.Limit = len(h.permits), cap(h.permits)
	s.Count, s.Disk.Used = h.disk.totals()
	s.Disk.Limit = h.disk.all
	if h.common != nil {
		s.Hosts = h.common.status()
	}
	list := h.candidates(ctx, prefixes)
	cards := h.cardsOf(ctx, list)
	s.Projects = make([]ProjectStatus, len(list))
	for i, p := range list {
		if m := h.moving.Load(); m != nil && m.stays(p.id) {
			cards[i] = h.fileCards.read(p.id)
		}
		if c := cards[i]; c != nil {
			p.Sequence, p.Deleted, p.Bytes = c.Sequence, c.Deleted, orDefault(c.Bytes, p.Bytes)
			if c.Deployed != 0 {
				p.Deployed = time.UnixMilli(c.Deployed).UTC()
			}
		}
		p.ID = p.id.String()
		s.Projects[i] = p.ProjectStatus
	}
	return s, nil
}

// candidate is a project that may be in a Status.
type candidate struct {
	ProjectStatus
	id ProjectID
}

func (c *candidate) compare(o *candidate) int {
	return cmp.Or(o.Refused-c.Refused, o.Calls-c.Calls, cmp.Compare(o.Accepted, c.Accepted), cmp.Compare(o.Bytes, c.Bytes), bytes.Compare(c.id[:], o.id[:]))
}

// candidates returns the projects that matter most.
func (h *Host) candidates(ctx context.Context, prefixes []string) (best []candidate) {
	matches := func(id ProjectID) bool {
		return len(prefixes) == 0 || slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(id.String(), p) })
	}
	offer := func(c *candidate) {
		if len(best) == MostStatus && c.compare(&best[MostStatus-1]) > 0 || !matches(c.id) {
			return
		}
		i, _ := slices.BinarySearchFunc(best, c, func(have candidate, c *candidate) int { return have.compare(c) })
		best = slices.Insert(best, i, *c)
		best = best[:min(len(best), MostStatus)]
	}
	busy := h.lately.projectStatus()
	for id, p := range busy {
		p.Bytes = h.disk.size(id)
		offer(&candidate{p, id})
	}
	h.disk.sizes(func(id ProjectID, size int64) {
		if _, there := busy[id]; !there {
			offer(&candidate{ProjectStatus{Bytes: size}, id})
		}
	})
	if h.common == nil || len(prefixes) == 0 {
		return best
	}
	for _, id := range h.common.named(ctx, prefixes) {
		if !slices.ContainsFunc(best, func(c candidate) bool { return c.id == id }) {
			offer(&candidate{id: id})
		}
	}
	return best
}

// sizes calls f with each project that has files here.
func (d *disk) sizes(f func(id ProjectID, bytes int64)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id, u := range d.known {
		f(id, u.total)
	}
}

// cardsOf returns the cards of projects, nil for those that it does not find in time.
func (h *Host) cardsOf(ctx context.Context, list []candidate) []*card {
	found := make([]*card, len(list))
	if h.common == nil {
		for i := range list {
			found[i] = h.cards.read(list[i].id)
		}
		return found
	}
	_ = h.common.store.View(ctx, func(tx *persist.Tx) error {
		for i := range list {
			raw, ok, err := tx.Get([]byte(prefixCard + string(list[i].id[:])))
			if err != nil {
				return err
			}
			if is, err := wire.DecodeOpen[card](raw); ok && err == nil {
				found[i] = &is
			}
		}
		return nil
	})
	return found
}

// named returns projects of the database whose ids begin as wanted, up to MostStatus for each beginning.
func (c *common) named(ctx context.Context, prefixes []string) (ids []ProjectID) {
	_ = c.store.View(ctx, func(tx *persist.Tx) error {
		for _, prefix := range prefixes {
			whole, _ := hex.DecodeString(prefix[:len(prefix)&^1])
			n := 0
			for key := range tx.Keys(append([]byte(prefixCard), whole...)) {
				if key = key[len(prefixCard):]; len(key) == len(ProjectID{}) && strings.HasPrefix(hex.EncodeToString(key), prefix) {
					ids = append(ids, ProjectID(key))
					n++
				}
				if n == MostStatus {
					break
				}
			}
		}
		return nil
	})
	return ids
}

// status returns what this process knows of the others.
func (c *common) status() (list []PeerStatus) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, m := range c.members {
		if id != c.me {
			s := PeerStatus{Address: m.Address, Gone: m.missed >= missedGone}
			if m.missed > 1 { // one is the time between two pulses
				s.Silent = m.missed * int(pulse/time.Second)
			}
			list = append(list, s)
		}
	}
	slices.SortFunc(list, func(a, b PeerStatus) int {
		return cmp.Or(strings.Compare(a.Address, b.Address), a.Silent-b.Silent)
	})
	return list[:min(len(list), MostStatus)]
}

func (l *lately) status() CallStatus {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := CallStatus{Period: int(latelyTime / time.Second), Outcomes: map[string]int{}, Longest: []RunningCall{}}
	if age := int(time.Since(l.began) / time.Second); age < s.Period {
		s.Period = max(1, age)
	}
	var all tally
	total := 0
	l.all.each(l.slot(), func(t *tally) {
		for outcome, n := range t.outcomes {
			s.Outcomes[outcome] += n
		}
		for i, n := range t.durations {
			all.durations[i] += n
			total += n
		}
	})
	s.Half, s.Most = all.within(total, 50), all.within(total, 99)
	for f := range l.flights {
		s.Longest = append(s.Longest, RunningCall{f.project.String(), f.function, time.Since(f.since).Milliseconds(), f.turn.Load() == turnWanted})
	}
	slices.SortFunc(s.Longest, func(a, b RunningCall) int {
		return cmp.Or(cmp.Compare(b.Millis, a.Millis), strings.Compare(a.Project, b.Project))
	})
	s.Longest = s.Longest[:min(len(s.Longest), MostStatus)]
	return s
}

// within returns the milliseconds in which so many percent of the calls ended, rounded up to a power of two.
func (t *tally) within(total, percent int) int64 {
	seen := 0
	for i, n := range t.durations {
		if seen += n; n > 0 && 100*seen >= percent*total {
			return 1 << i
		}
	}
	return 0
}

// projectStatus returns the projects that have done something, or will.
func (l *lately) projectStatus() map[ProjectID]ProjectStatus {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := make(map[ProjectID]ProjectStatus, len(l.projects)+len(l.plans))
	now := l.slot()
	for id, d := range l.projects {
		p := ProjectStatus{Last: instant(d.last), Refusal: d.refusal, RefusedAt: instant(d.refused)}
		d.calls.each(now, func(n *struct{ all, refused, late int }) {
			p.Calls, p.Refused, p.Overtaken = p.Calls+n.all, p.Refused+n.refused, p.Overtaken+n.late
		})
		all[id] = p
	}
	for id, plan := range l.plans {
		p := all[id]
		p.Due = instant(plan.due)
		if plan.waiting > 0 {
			p.Accepted, p.Oldest = bucket(int64(plan.waiting)), instant(plan.oldest)
		}
		all[id] = p
	}
	return all
}

// instant is what a document has of a time: whole seconds, in UTC.
func instant(t time.Time) time.Time {
	if t.IsZero() {
		return t
	}
	return t.UTC().Truncate(time.Second)
}
