package functions

import (
	"context"
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

const (
	slotTime   = 2 * time.Minute
	slotCount  = 5
	latelyTime = slotTime * slotCount // how far back Status looks

	maxSeen = 1 << 13 // projects whose calls are remembered
)

// recent keeps a T for each of the last slots of time.
type recent[T any] struct {
	number [slotCount]int64
	slots  [slotCount]T
}

// at returns the slot with a number, which is never zero.
func (r *recent[T]) at(n int64) *T {
	i := n % slotCount
	if r.number[i] != n {
		var empty T
		r.number[i], r.slots[i] = n, empty
	}
	return &r.slots[i]
}

// each calls f with the slots that are recent in the one with a number.
func (r *recent[T]) each(n int64, f func(*T)) {
	for i := range r.slots {
		if r.number[i] != 0 && r.number[i] > n-slotCount {
			f(&r.slots[i])
		}
	}
}

// tally counts calls of all projects.
type tally struct {
	outcomes  map[string]int
	durations [24]int // by the power of two milliseconds that they were rounded up to
}

// doings are what a project did.
type doings struct {
	calls   recent[struct{ all, refused, late int }]
	last    time.Time // the end of its last call
	refusal Code      // the last one that outcomes has
	refused time.Time
}

// flight is a call that has not ended.
type flight struct {
	project  ProjectID
	function string // empty for what the project calls by itself: its schedules are sealed
	since    time.Time
	turn     atomic.Int32
}

// plan is what a project has to do by itself, as the worker has found it last.
type plan struct {
	due     time.Time // by Config.Clock
	waiting int       // accepted calls
	oldest  time.Time
}

// lately remembers what Status tells: nothing that depends on what functions did with their secrets. See metrics.
type lately struct {
	began time.Time

	mu       sync.Mutex // guards the rest
	all      recent[tally]
	projects map[ProjectID]*doings
	flights  map[*flight]struct{}
	plans    map[ProjectID]plan
}

func newLately() *lately {
	return &lately{began: time.Now(), projects: map[ProjectID]*doings{}, flights: map[*flight]struct{}{}, plans: map[ProjectID]plan{}}
}

// slot numbers the time. It counts by the monotonic clock.
func (l *lately) slot() int64 { return 1 + int64(time.Since(l.began)/slotTime) }

// called counts a call, or a request that was refused before it was one: then it took no time.
func (l *lately) called(outcome string, took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.all.at(l.slot())
	if t.outcomes == nil {
		t.outcomes = map[string]int{}
	}
	t.outcomes[outcome]++
	if took > 0 {
		t.durations[min(len(t.durations)-1, bits.Len64(uint64(max(0, took.Milliseconds()-1))))]++
	}
}

// of returns what is known of a project. The caller holds l.mu.
func (l *lately) of(id ProjectID) *doings {
	d := l.projects[id]
	if d != nil {
		return d
	}
	if len(l.projects) >= maxSeen {
		l.forget()
	}
	d = &doings{}
	l.projects[id] = d
	return d
}

// forget makes room for half as many projects: those without a call lately go first.
func (l *lately) forget() {
	for id, d := range l.projects {
		if time.Since(d.last) > latelyTime {
			delete(l.projects, id)
		}
	}
	for id := range l.projects {
		if len(l.projects) <= maxSeen/2 {
			return
		}
		delete(l.projects, id)
	}
}

// ended counts a call of a project.
func (l *lately) ended(id ProjectID, outcome Code) {
	l.mu.Lock()
	defer l.mu.Unlock()
	d := l.of(id)
	d.last = time.Now()
	n := d.calls.at(l.slot())
	n.all++
	if outcomes[outcome] && !usual[outcome] {
		n.refused++
		d.refusal, d.refused = outcome, d.last
	}
}

// usual are refusals that clients get over by themselves.
var usual = map[Code]bool{CodeStaleSession: true, CodeDuplicate: true}

// overtaken counts a commit that was refused because another host was first: who runs the database sees that. Whether the call has to run again
// depends on what it has read, and is not told.
func (l *lately) overtaken(id ProjectID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.of(id).calls.at(l.slot()).late++
}

// planned notes when a project does something by itself next; never if due is zero.
func (l *lately) planned(id ProjectID, due time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if due.IsZero() {
		delete(l.plans, id)
		return
	}
	p := l.plans[id]
	p.due = due
	l.plans[id] = p
}

// accepted notes how many accepted calls of a project have not ended, and since when the next one waits.
func (l *lately) accepted(ctx context.Context, id ProjectID, store *persist.Map) {
	waiting, oldest := 0, time.Time{}
	_ = store.View(ctx, func(tx *persist.Tx) error {
		for key := range tx.Keys([]byte(prefixJob)) {
			if waiting++; waiting > 1 {
				continue
			}
			raw, _, err := tx.Get(key)
			if err != nil {
				return err
			}
			if next, err := wire.DecodeOpen[job](raw); err == nil {
				oldest = time.UnixMilli(next.Accepted)
			}
		}
		return nil
	})
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.plans[id]
	p.waiting, p.oldest = waiting, oldest
	l.plans[id] = p
}

type flightKey struct{}

// What a call has of its first turn to run. Later ones are not told: whether a call runs again depends on what it has read.
const (
	turnWanted = iota + 1
	turnGiven
)

// begin notes a call that runs until end.
func (l *lately) begin(ctx context.Context, id ProjectID, function string) (_ context.Context, end func()) {
	f := &flight{project: id, function: function, since: time.Now()}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.flights[f] = struct{}{}
	return context.WithValue(ctx, flightKey{}, f), func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.flights, f)
	}
}

// turnOf notes that the call of a context waits for its turn, until given.
func turnOf(ctx context.Context) (given func()) {
	f, ok := ctx.Value(flightKey{}).(*flight)
	if !ok {
		return func() {}
	}
	f.turn.CompareAndSwap(0, turnWanted)
	return func() { f.turn.Store(turnGiven) }
}
