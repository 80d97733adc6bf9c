package evidence

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// Intel publishes each TCB evaluation months before it counts. The outlook judges the machines that this node has seen by that evaluation,
// so that people update firmware before keys are refused. It does the same for AMD's bulletins that do not count yet. It decides nothing.

const (
	maxSightings = 2048                // of some 10 KiB; see makeRoom
	seenFor      = 30 * 24 * time.Hour // then a machine is forgotten

	// ForNodes is what a node of the cluster asks for, in See.
	ForNodes = "node"
)

// monthsAhead is how long Intel commonly waits until an evaluation counts for everybody, from the day on which it was published: see
// the parameter update in the documentation of its Provisioning Certification Service.
const monthsAhead = 12

type outlook struct {
	early Source // nil: there is no outlook for Intel's machines

	mu   sync.Mutex
	seen map[sightingOf]sighting // guarded by mu
	next []api.NextEvaluation    // guarded by mu; never changed in place

	begun, shown uint64 // calls of Foretell so far, and the one that next is of; guarded by mu
}

// sightingOf is a machine, and what it asks for: the same machine may satisfy one policy and not another.
type sightingOf struct {
	machine [32]byte
	asks    string
}

type sighting struct {
	facts  *quoteFacts
	at     time.Time
	admits func(*attest.Verified, time.Time) error
}

// lookAgain is how long the rule counts by which a machine was admitted.
const lookAgain = time.Hour

// Unseen reports whether See has something new to learn. It costs less than to call See each time. Evidence of more than 16 KiB is not
// kept, because anybody can pad a quote.
func (j *Judge) Unseen(a *Assessment, asks string) bool {
	o := &j.outlook
	if a.facts == nil || a.facts.large || !ofAMD(a.key) && (o.early == nil || a.key.FMSPC == [6]byte{}) {
		return false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	s, known := o.seen[sightingOf{a.facts.machine, asks}]
	return !known || s.facts != a.facts || a.now.Sub(s.at) >= lookAgain
}

// See remembers a machine that was admitted, and by which rule.
func (j *Judge) See(a *Assessment, asks string, admits func(*attest.Verified, time.Time) error) {
	o := &j.outlook
	o.mu.Lock()
	defer o.mu.Unlock()
	key := sightingOf{a.facts.machine, asks}
	if _, known := o.seen[key]; !known && len(o.seen) >= maxSightings {
		o.makeRoom()
	}
	if o.seen == nil {
		o.seen = map[sightingOf]sighting{}
	}
	o.seen[key] = sighting{a.facts, a.now, admits}
}

// makeRoom forgets a quarter of what was seen: first of the machines that ask for the most, since any genuine enclave can make up
// constraints, and the oldest first. The caller holds o.mu.
func (o *outlook) makeRoom() {
	type place struct {
		of    sightingOf
		at    time.Time
		later int // sightings of the same machine
	}
	all := make([]place, 0, len(o.seen))
	for k, s := range o.seen {
		all = append(all, place{k, s.at, 0})
	}
	slices.SortFunc(all, func(a, b place) int { return b.at.Compare(a.at) })
	count := map[[32]byte]int{}
	for i := range all {
		all[i].later = count[all[i].of.machine]
		count[all[i].of.machine]++
	}
	slices.SortFunc(all, func(a, b place) int { return cmp.Or(a.later-b.later, b.at.Compare(a.at)) })
	for _, p := range all[len(all)*3/4:] {
		delete(o.seen, p.of)
	}
}

// Outlook is what the last Foretell found. It is read only.
func (j *Judge) Outlook() []api.NextEvaluation {
	j.outlook.mu.Lock()
	defer j.outlook.mu.Unlock()
	return j.outlook.next
}

// Foretell judges all machines seen by the next evaluation, and says so in the log where it refuses more of them than before.
func (j *Judge) Foretell(ctx context.Context) {
	o, now := &j.outlook, j.Now()
	kinds := map[state.CollateralKey]map[sightingOf]sighting{}
	o.mu.Lock()
	maps.DeleteFunc(o.seen, func(_ sightingOf, s sighting) bool { return now.Sub(s.at) > seenFor })
	for k, s := range o.seen {
		if kinds[s.facts.key] == nil {
			kinds[s.facts.key] = map[sightingOf]sighting{}
		}
		kinds[s.facts.key][k] = s
	}
	o.begun++
	before, look := o.next, o.begun
	o.mu.Unlock()
	next := []api.NextEvaluation{}
	for key, seen := range kinds {
		var e *api.NextEvaluation
		var err error
		if ofAMD(key) {
			e, err = j.foretellAMD(key, seen, now)
		} else {
			e, err = j.foretell(ctx, key, seen, now)
		}
		if err != nil { // what was known before is better than silence
			kind := kindOf(key)
			j.logger.InfoContext(ctx, "nothing is known of the next evaluation", "tee", key.TEE, "fmspc", kind.FMSPC, "product", kind.Product, "reason", err)
			i := slices.IndexFunc(before, func(e api.NextEvaluation) bool {
				return e.TEE == key.TEE && e.FMSPC == kind.FMSPC && e.Product == kind.Product
			})
			if i < 0 {
				continue
			}
			e = &before[i]
		}
		if e != nil {
			next = append(next, *e)
		}
	}
	slices.SortFunc(next, func(a, b api.NextEvaluation) int { return b.Refused - a.Refused })
	next = next[:min(len(next), api.MaxNextEvaluations)]
	if refusedBy(next) > refusedBy(before) {
		for _, e := range next {
			if e.Refused > 0 {
				cause := "INTEL'S NEXT EVALUATION REFUSES"
				if e.TEE == string(attest.SNP) {
					cause = "AMD'S NEXT BULLETINS REFUSE"
				}
				j.logger.WarnContext(ctx, cause+" MACHINES that get keys today: update their firmware before", "from", e.From.Format(time.DateOnly),
					"refused", e.Refused, "machines", e.Machines, "nodes", e.Slots, "tee", e.TEE, "fmspc", e.FMSPC, "product", e.Product, "status", e.Status, "advisories", e.Advisories)
			}
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if look > o.shown { // a later call may have ended first
		o.next, o.shown = next, look
	}
}

// kindOf returns an entry that names a kind of platform, and says nothing else.
func kindOf(key state.CollateralKey) *api.NextEvaluation {
	e := &api.NextEvaluation{TEE: key.TEE, FMSPC: fmt.Sprintf("%x", key.FMSPC)}
	if ofAMD(key) {
		e.Product = key.CA
	}
	return e
}

func refusedBy(list []api.NextEvaluation) (n int) {
	for _, e := range list {
		n += e.Refused
	}
	return n
}

// foretell judges machines of one kind. It returns nil where the evaluation in force is the newest.
func (j *Judge) foretell(ctx context.Context, key state.CollateralKey, seen map[sightingOf]sighting, now time.Time) (*api.NextEvaluation, error) {
	var set *attest.Collateral
	for _, s := range seen {
		var err error
		if set, err = j.outlook.early.Collateral(ctx, s.facts.quote.Raw()); err != nil {
			return nil, err
		}
		break
	}
	known, held := j.machine.Collateral(key)
	if !held { // there is nothing to be newer than
		return nil, nil
	}
	e := kindOf(key)
	// A machine that was updated since shows a newer TCB. What it showed before does not count then.
	claims, newest := map[sightingOf]attest.Claims{}, map[[32]byte]time.Time{}
	var failed error
	for k, s := range seen {
		v, err := j.verifier.Verify(s.facts.quote, set, now, attest.WithGrace(j.Grace()))
		if err != nil { // this machine gets nothing today: it was revoked, or its certificate has ended
			failed = err
			continue
		}
		c := v.Claims()
		if e.Evaluation = uint64(c.Collateral.TCBEvaluation); e.Evaluation <= known.Meta.TCBEvaluation {
			return nil, nil
		}
		claims[k] = c
		if at, known := newest[k.machine]; !known || c.TCB.Date.After(at) {
			newest[k.machine] = c.TCB.Date
		}
		if s.admits(v, now) == nil {
			delete(claims, k)
		}
	}
	if e.Machines = len(newest); e.Machines == 0 {
		return nil, failed // the set may be at fault
	}
	for k, c := range claims {
		if c.TCB.Date.Before(newest[k.machine]) {
			delete(claims, k)
			continue
		}
		from := inForce(set, c.TCB.Date)
		if from.Before(now) { // it counts later than its levels say, and may any day
			from = now
		}
		if e.From.IsZero() || from.Before(e.From) {
			e.From = from
		}
	}
	j.describeRefused(e, claims)
	return e, nil
}

// describeRefused counts the machines of these sightings, and names their statuses, advisories and nodes.
func (j *Judge) describeRefused(e *api.NextEvaluation, refused map[sightingOf]attest.Claims) {
	members, machines := j.machine.View().Members, map[[32]byte]bool{}
	for k, c := range refused {
		machines[k.machine] = true
		e.Status, e.Advisories = append(e.Status, string(c.TCB.Status)), append(e.Advisories, c.TCB.Advisories...)
		for _, m := range members {
			if k.asks == ForNodes && m.PlatformID == k.machine {
				e.Slots = append(e.Slots, m.Slot)
			}
		}
	}
	e.Refused = len(machines)
	for _, list := range []*[]string{&e.Status, &e.Advisories, &e.Slots} {
		slices.Sort(*list)
		*list = slices.Compact(*list)
	}
}

// inForce is about when a platform whose TCB is of a date is refused: when the first evaluation counts that has something newer. It is zero
// where none has: then the evaluation thinks worse of what is the newest.
func inForce(set *attest.Collateral, reached time.Time) time.Time {
	type level struct {
		Date time.Time `json:"tcbDate"`
	}
	var info struct {
		TCBInfo struct {
			Levels  []level `json:"tcbLevels"`
			Modules []struct {
				Levels []level `json:"tcbLevels"`
			} `json:"tdxModuleIdentities"`
		} `json:"tcbInfo"`
	}
	_ = json.Unmarshal(set.TCBInfo, &info) // it was verified
	levels := info.TCBInfo.Levels
	for _, m := range info.TCBInfo.Modules {
		levels = append(levels, m.Levels...)
	}
	var first time.Time
	for _, l := range levels {
		if l.Date.After(reached) && (first.IsZero() || l.Date.Before(first)) {
			first = l.Date
		}
	}
	if first.IsZero() {
		return first
	}
	return first.AddDate(0, monthsAhead, 0)
}
