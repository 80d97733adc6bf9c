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

// Calls are counted in a sliding window of slotCount slots.
const (
	slotTime  = 2 * time.Minute
	slotCount = 5

	// Period is the length of the window that a status report covers.
	Period = slotTime * slotCount
	// MostProjects is the maximum number of projects for which calls are counted.
	MostProjects = 1 << 13
)

// publicOutcomes are the outcomes that the untrusted host can observe anyway, such as a timeout or a full disk. All
// other outcomes are counted as "answered". A counter that distinguished a wrong password from a correct one would
// defeat the padding of replies.
var publicOutcomes = map[wire.Code]bool{
	wire.CodeHashMismatch:      true,
	wire.CodeStaleSession:      true,
	wire.CodeDuplicate:         true,
	wire.CodeProjectNotFound:   true,
	wire.CodeDeadline:          true,
	wire.CodeMemory:            true,
	wire.CodeStorage:           true,
	wire.CodeStorageFull:       true,
	wire.CodeStorageRolledBack: true,
	wire.CodeInternal:          true,
	wire.CodeSnapshot:          true,
	wire.CodeQuota:             true,
	wire.CodeBusy:              true,
	wire.CodePromise:           true,
}

// slots is a ring buffer with one T for each of the most recent time slots. Slots are numbered from 1.
type slots[T any] struct {
	number [slotCount]int64 // the number of the slot that each position holds, or 0 if it was never used
	values [slotCount]T
}

// slotAt returns the value of the slot with the given number. It resets the value if its position still holds an older slot.
func (s *slots[T]) slotAt(slot int64) *T {
	i := slot % slotCount
	if s.number[i] != slot {
		var zero T
		s.number[i] = slot
		s.values[i] = zero
	}
	return &s.values[i]
}

// forEachInPeriod calls f for each slot of the Period that ends with lastSlot.
func (s *slots[T]) forEachInPeriod(lastSlot int64, f func(*T)) {
	for i := range s.values {
		if s.number[i] != 0 && s.number[i] > lastSlot-slotCount {
			f(&s.values[i])
		}
	}
}

// tally counts the calls of all projects.
type tally struct {
	outcomes  map[string]int
	durations [24]int // durations[i] counts the calls whose duration rounds up to 2^i milliseconds
}

// percentile returns the duration in milliseconds within which the given percentage of calls ended. The argument totalCalls
// is the sum of t.durations.
func (t *tally) percentile(totalCalls, percent int) int64 {
	seen := 0
	for i, n := range t.durations {
		seen += n
		if n > 0 && 100*seen >= percent*totalCalls { // seen/totalCalls has reached percent/100
			return 1 << i
		}
	}
	return 0
}

type projectCounts struct{ calls, refused, overtaken int }

type projectCalls struct {
	counts    slots[projectCounts]
	last      time.Time // when the project's last call ended
	refusal   wire.Code // the code of the last refusal that was counted
	refusedAt time.Time
}

// projectWork is the background work that the worker last found in a project.
type projectWork struct {
	due     time.Time // when work is next due
	waiting int       // the number of unfinished jobs
	oldest  time.Time // when the job at the head of the queue was accepted
}

// Calls counts calls, for the status report and the metrics. None of its data depends on what functions do with their
// secrets.
type Calls struct {
	metrics
	began time.Time

	mu       sync.Mutex // guards the fields below
	all      slots[tally]
	projects map[wire.ProjectID]*projectCalls
	running  map[*Running]struct{}
	work     map[wire.ProjectID]projectWork
}

// NewCalls returns a Calls with all counts at zero.
func NewCalls() *Calls {
	return &Calls{
		metrics:  newMetrics(),
		began:    time.Now(),
		projects: map[wire.ProjectID]*projectCalls{},
		running:  map[*Running]struct{}{},
		work:     map[wire.ProjectID]projectWork{},
	}
}

// currentSlot returns the number of the current time slot, according to the monotonic clock.
func (c *Calls) currentSlot() int64 { return 1 + int64(time.Since(c.began)/slotTime) }

// Called counts a call that was decrypted. The duration took is zero if the call was refused before it reached its project.
func (c *Calls) Called(outcome wire.Code, took time.Duration) {
	label := "answered"
	if publicOutcomes[outcome] {
		label = string(outcome)
	}
	c.calls.WithLabelValues(label).Inc()
	c.durations.Observe(float64(wire.RoundUp(took.Milliseconds())) / 1000) // in seconds
	c.countOutcome(label, took)
}

// Busy counts a request that got an unencrypted "busy" response. The argument noRoom says that the host was at capacity.
func (c *Calls) Busy(noRoom bool) {
	if noRoom {
		c.busy.Inc()
	}
	c.countOutcome(string(wire.CodeBusy), 0)
}

func (c *Calls) countOutcome(label string, took time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := c.all.slotAt(c.currentSlot())
	if t.outcomes == nil {
		t.outcomes = map[string]int{}
	}
	t.outcomes[label]++
	if took > 0 {
		// The bit length of ms-1 is the smallest i for which ms <= 2^i. The last bucket also takes all longer calls.
		bucket := bits.Len64(uint64(max(0, took.Milliseconds()-1)))
		t.durations[min(len(t.durations)-1, bucket)]++
	}
}

// callsOfProject returns the counts of a project, and creates them if necessary. If the map is full, it first evicts the
// projects without a call in the last Period, and then arbitrary ones until the map is half empty. The caller holds c.mu.
func (c *Calls) callsOfProject(id wire.ProjectID) *projectCalls {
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

// Ended counts a finished call of a project.
func (c *Calls) Ended(id wire.ProjectID, outcome wire.Code) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.callsOfProject(id)
	p.last = time.Now()
	counts := p.counts.slotAt(c.currentSlot())
	counts.calls++
	clientRecovers := outcome == wire.CodeStaleSession || outcome == wire.CodeDuplicate
	if publicOutcomes[outcome] && !clientRecovers {
		counts.refused++
		p.refusal = outcome
		p.refusedAt = p.last
	}
}

// Overtaken counts a commit that failed because another host committed first. The count reveals nothing new, because the
// database sees the failed commit anyway. Whether the function then runs again depends on what it has read, so reruns are
// not counted.
func (c *Calls) Overtaken(id wire.ProjectID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.callsOfProject(id).counts.slotAt(c.currentSlot()).overtaken++
}

// Planned records when a project's next work is due. The zero time means that it has none.
func (c *Calls) Planned(id wire.ProjectID, due time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if due.IsZero() {
		delete(c.work, id)
		return
	}
	w := c.work[id]
	w.due = due
	c.work[id] = w
}

// Waiting records how many jobs of a project are unfinished, and when the job at the head of its queue was accepted.
func (c *Calls) Waiting(id wire.ProjectID, jobs int, oldest time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.work[id] = projectWork{c.work[id].due, jobs, oldest}
}

// Running is a call that has not ended.
type Running struct {
	calls    *Calls
	project  wire.ProjectID
	function string // empty for a job, because schedules are confidential
	since    time.Time
	// Waits is set while the call waits to run for the first time. Waits before a rerun are not reported, because reruns
	// depend on what the call has read.
	Waits atomic.Bool
}

// Begin records a call as running until its End method is called.
func (c *Calls) Begin(id wire.ProjectID, function string) *Running {
	r := &Running{calls: c, project: id, function: function, since: time.Now()}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running[r] = struct{}{}
	return r
}

// End records that the call has ended, and returns its duration.
func (r *Running) End() time.Duration {
	r.calls.mu.Lock()
	defer r.calls.mu.Unlock()
	delete(r.calls.running, r)
	return time.Since(r.since)
}

// Summary returns the statistics of all projects together.
func (c *Calls) Summary() Summary {
	c.mu.Lock()
	defer c.mu.Unlock()
	covered := min(Period, time.Since(c.began))
	s := Summary{Seconds: max(1, int(covered/time.Second)), Outcomes: map[string]int{}}
	var all tally
	totalCalls := 0
	c.all.forEachInPeriod(c.currentSlot(), func(t *tally) {
		for outcome, n := range t.outcomes {
			s.Outcomes[outcome] += n
		}
		for i, n := range t.durations {
			all.durations[i] += n
			totalCalls += n
		}
	})
	s.P50 = all.percentile(totalCalls, 50)
	s.P99 = all.percentile(totalCalls, 99)

	for r := range c.running {
		s.Longest = append(s.Longest, RunningCall{
			Project:  r.project.String(),
			Function: r.function,
			Millis:   time.Since(r.since).Milliseconds(),
			Waits:    r.Waits.Load(),
		})
	}
	slices.SortFunc(s.Longest, func(a, b RunningCall) int {
		return cmp.Or(cmp.Compare(b.Millis, a.Millis), strings.Compare(a.Project, b.Project))
	})
	s.Longest = s.Longest[:min(len(s.Longest), MostStatus)]
	return s
}

// Projects returns the statistics of each project that has had calls or has background work.
func (c *Calls) Projects() map[wire.ProjectID]Project {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := make(map[wire.ProjectID]Project, len(c.projects)+len(c.work))
	for id, p := range c.projects {
		s := Project{Last: wholeSeconds(p.last), Refusal: p.refusal, RefusedAt: wholeSeconds(p.refusedAt)}
		p.counts.forEachInPeriod(c.currentSlot(), func(n *projectCounts) {
			s.Calls += n.calls
			s.Refused += n.refused
			s.Overtaken += n.overtaken
		})
		all[id] = s
	}
	for id, w := range c.work {
		s := all[id]
		s.Due = wholeSeconds(w.due)
		if w.waiting > 0 {
			s.Jobs = wire.RoundUp(int64(w.waiting))
			s.Oldest = wholeSeconds(w.oldest)
		}
		all[id] = s
	}
	return all
}

func wholeSeconds(t time.Time) time.Time { return t.UTC().Truncate(time.Second) }
