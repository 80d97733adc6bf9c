package status

import (
	"cmp"
	"maps"
	"math/bits"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

const (
	slotTime  = 2 * time.Minute
	slotCount = 5

	// Period is how far back a Status looks.
	Period = slotTime * slotCount
	// MostProjects bounds the projects whose calls are remembered.
	MostProjects = 1 << 13
)

// told are the outcomes that the machine's host sees anyway, such as a deadline or a full disk. All others count as "answered". A counter that
// told a wrong password from a right one would undo the padding of replies.
var told = map[wire.Code]bool{
	wire.CodeHashMismatch: true, wire.CodeStaleSession: true, wire.CodeDuplicate: true, wire.CodeProjectNotFound: true, wire.CodeDeadline: true,
	wire.CodeMemory: true, wire.CodeStorage: true, wire.CodeStorageFull: true, wire.CodeStorageRolledBack: true, wire.CodeInternal: true,
	wire.CodeSnapshot: true, wire.CodeQuota: true, wire.CodeBusy: true, wire.CodePromise: true,
}

// slots keeps a T for each of the last slots of time. Slots have numbers from 1.
type slots[T any] struct {
	number [slotCount]int64
	values [slotCount]T
}

func (s *slots[T]) at(n int64) *T {
	i := n % slotCount
	if s.number[i] != n {
		s.number[i], s.values[i] = n, *new(T)
	}
	return &s.values[i]
}

// each calls f with the slots of the Period that ends with slot n.
func (s *slots[T]) each(n int64, f func(*T)) {
	for i := range s.values {
		if s.number[i] != 0 && s.number[i] > n-slotCount {
			f(&s.values[i])
		}
	}
}

// tally counts the calls of all projects.
type tally struct {
	outcomes  map[string]int
	durations [24]int // by the power of two milliseconds that they were rounded up to
}

// within returns the milliseconds in which so many percent of the calls ended.
func (t *tally) within(total, percent int) int64 {
	seen := 0
	for i, n := range t.durations {
		if seen += n; n > 0 && 100*seen >= percent*total {
			return 1 << i
		}
	}
	return 0
}

type projectCounts struct{ calls, refused, overtaken int }

type projectCalls struct {
	counts    slots[projectCounts]
	last      time.Time // the end of its last call
	refusal   wire.Code
	refusedAt time.Time
}

// projectWork is what the worker has last found in a project.
type projectWork struct {
	due     time.Time
	waiting int // jobs
	oldest  time.Time
}

// Calls counts calls, for Status and for the metrics. Nothing in it depends on what functions do with their secrets.
type Calls struct {
	metrics
	began time.Time

	mu       sync.Mutex // guards the rest
	all      slots[tally]
	projects map[wire.ProjectID]*projectCalls
	running  map[*Running]struct{}
	work     map[wire.ProjectID]projectWork
}

// NewCalls returns empty counts.
func NewCalls() *Calls {
	return &Calls{metrics: newMetrics(), began: time.Now(), projects: map[wire.ProjectID]*projectCalls{}, running: map[*Running]struct{}{}, work: map[wire.ProjectID]projectWork{}}
}

// slot goes by the monotonic clock.
func (c *Calls) slot() int64 { return 1 + int64(time.Since(c.began)/slotTime) }

// Called counts a call that has opened. One that was refused before it reached its project took no time.
func (c *Calls) Called(outcome wire.Code, took time.Duration) {
	label := "answered"
	if told[outcome] {
		label = string(outcome)
	}
	c.calls.WithLabelValues(label).Inc()
	c.durations.Observe(float64(wire.RoundUp(took.Milliseconds())) / 1000)
	c.count(label, took)
}

// Busy counts a request that was refused in the clear. NoRoom says that the host was full.
func (c *Calls) Busy(noRoom bool) {
	if noRoom {
		c.busy.Inc()
	}
	c.count(string(wire.CodeBusy), 0)
}

func (c *Calls) count(label string, took time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := c.all.at(c.slot())
	if t.outcomes == nil {
		t.outcomes = map[string]int{}
	}
	t.outcomes[label]++
	if took > 0 {
		t.durations[min(len(t.durations)-1, bits.Len64(uint64(max(0, took.Milliseconds()-1))))]++
	}
}

// project makes room if it must: projects without a call in the Period go first. The caller holds c.mu.
func (c *Calls) project(id wire.ProjectID) *projectCalls {
	if p := c.projects[id]; p != nil {
		return p
	}
	if len(c.projects) >= MostProjects {
		maps.DeleteFunc(c.projects, func(_ wire.ProjectID, p *projectCalls) bool { return time.Since(p.last) > Period })
		maps.DeleteFunc(c.projects, func(wire.ProjectID, *projectCalls) bool { return len(c.projects) > MostProjects/2 })
	}
	c.projects[id] = &projectCalls{}
	return c.projects[id]
}

// Ended counts a call of a project.
func (c *Calls) Ended(id wire.ProjectID, outcome wire.Code) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.project(id)
	p.last = time.Now()
	n := p.counts.at(c.slot())
	n.calls++
	if told[outcome] && outcome != wire.CodeStaleSession && outcome != wire.CodeDuplicate { // clients get over these two by themselves
		n.refused++
		p.refusal, p.refusedAt = outcome, p.last
	}
}

// Overtaken counts a commit that another host was faster with. The database sees that. Whether the call runs again depends on what it has read,
// and is not told.
func (c *Calls) Overtaken(id wire.ProjectID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.project(id).counts.at(c.slot()).overtaken++
}

// Planned notes when a project has work next. The zero time is never.
func (c *Calls) Planned(id wire.ProjectID, due time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := c.work[id]
	w.due = due
	if c.work[id] = w; due.IsZero() {
		delete(c.work, id)
	}
}

// Waiting notes how many jobs of a project have not ended, and since when the next one waits.
func (c *Calls) Waiting(id wire.ProjectID, jobs int, oldest time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.work[id] = projectWork{c.work[id].due, jobs, oldest}
}

// Running is a call that has not ended.
type Running struct {
	calls    *Calls
	project  wire.ProjectID
	function string // empty for a job, because schedules are sealed
	since    time.Time
	// Waits is set while the call waits for its first turn. Later turns are not told: they depend on what the call has read.
	Waits atomic.Bool
}

// Begin notes a call until End.
func (c *Calls) Begin(id wire.ProjectID, function string) *Running {
	r := &Running{calls: c, project: id, function: function, since: time.Now()}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running[r] = struct{}{}
	return r
}

// End returns how long the call has taken.
func (r *Running) End() time.Duration {
	r.calls.mu.Lock()
	defer r.calls.mu.Unlock()
	delete(r.calls.running, r)
	return time.Since(r.since)
}

// Summary sums up all projects.
func (c *Calls) Summary() Summary {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := Summary{Seconds: max(1, int(min(Period, time.Since(c.began))/time.Second)), Outcomes: map[string]int{}}
	all, total := tally{}, 0
	c.all.each(c.slot(), func(t *tally) {
		for outcome, n := range t.outcomes {
			s.Outcomes[outcome] += n
		}
		for i, n := range t.durations {
			all.durations[i] += n
			total += n
		}
	})
	s.P50, s.P99 = all.within(total, 50), all.within(total, 99)
	for r := range c.running {
		s.Longest = append(s.Longest, RunningCall{r.project.String(), r.function, time.Since(r.since).Milliseconds(), r.Waits.Load()})
	}
	slices.SortFunc(s.Longest, func(a, b RunningCall) int {
		return cmp.Or(cmp.Compare(b.Millis, a.Millis), strings.Compare(a.Project, b.Project))
	})
	s.Longest = s.Longest[:min(len(s.Longest), MostStatus)]
	return s
}

// Projects returns the projects that have had calls, or have work.
func (c *Calls) Projects() map[wire.ProjectID]Project {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := make(map[wire.ProjectID]Project, len(c.projects)+len(c.work))
	for id, p := range c.projects {
		s := Project{Last: wholeSeconds(p.last), Refusal: p.refusal, RefusedAt: wholeSeconds(p.refusedAt)}
		p.counts.each(c.slot(), func(n *projectCounts) {
			s.Calls, s.Refused, s.Overtaken = s.Calls+n.calls, s.Refused+n.refused, s.Overtaken+n.overtaken
		})
		all[id] = s
	}
	for id, w := range c.work {
		s := all[id]
		if s.Due = wholeSeconds(w.due); w.waiting > 0 {
			s.Jobs, s.Oldest = wire.RoundUp(int64(w.waiting)), wholeSeconds(w.oldest)
		}
		all[id] = s
	}
	return all
}

func wholeSeconds(t time.Time) time.Time { return t.UTC().Truncate(time.Second) }
