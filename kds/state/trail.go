package state

import (
	"fmt"
	"iter"
	"math"
	"slices"
)

// AuditedReleases is like Rationed, and also adds the record of each release under a policy to that policy's audit trail. From
// LevelAudit on, no other entry can record such a release.
type AuditedReleases struct {
	_        struct{} `cbor:",toarray"`
	Slot     string   // as in Rationed; empty if no release counts against the quota
	Time     int64    // as in Rationed; 0 without a slot
	Releases Releases
	Records  [][]byte // the result of Joining.ShortRecord for each leaf; empty for a release under a constraint
}

// maxTrailRecord bounds a record in bytes. The record of a policy has at most about 900, because its constraint is only an id.
const maxTrailRecord = 1 << 10

// errNoRecord rejects a release that a node decided just before the level rose. The node then decides again.
var errNoRecord = fmt.Errorf("%w: a release under a policy needs a record for the audit trail", ErrLevel)

func (*AuditedReleases) kindNumber() uint64      { return kindAuditedReleases }
func (e *AuditedReleases) requiredLevel() uint64 { return max(LevelAudit, e.Releases.requiredLevel()) }

func (e *AuditedReleases) isRationed() bool { return e.Slot != "" || e.Time != 0 }

func (e *AuditedReleases) asRationed() *Rationed {
	return &Rationed{Slot: e.Slot, Time: e.Time, Releases: e.Releases}
}

func (e *AuditedReleases) checkWellFormed() error {
	var withoutRecords Entry = &e.Releases
	if e.isRationed() {
		withoutRecords = e.asRationed()
	}
	if err := withoutRecords.checkWellFormed(); err != nil {
		return err
	}
	if len(e.Records) != len(e.Releases.Leaves) {
		return fmt.Errorf("%w: %d records for %d releases", ErrEntry, len(e.Records), len(e.Releases.Leaves))
	}
	for i, record := range e.Records {
		unwanted := len(record) > 0 && !e.Releases.decisionOf(i).hasPolicy()
		if unwanted || len(record) > maxShortRecord {
			return fmt.Errorf("%w: release %d has a record of %d bytes", ErrEntry, i, len(record))
		}
	}
	return nil
}

func (d *data) recordAuditedReleases(e *AuditedReleases) (any, error) {
	records := e.expandRecords(d.clusterID)
	if e.isRationed() {
		return d.recordRationedReleases(e.asRationed(), records)
	}
	const unlimitedQuota = math.MaxUint64
	return d.recordReleases(&e.Releases, records, unlimitedQuota), nil
}

// trails holds the audit trails of all policies, from LevelAudit on.
type trails struct {
	byPolicy     tree            // of *trail
	recoveries   []trailRecovery // oldest first
	usedBytes    int             // the sum over all trails; at most trailsCapacity
	evictedLines uint64          // the sum over all trails
}

// trail is the audit trail of one policy.
type trail struct {
	policy           [32]byte
	team             string
	startedLate      bool   // the policy existed below LevelAudit
	evicted          uint64 // the oldest line has the number evicted + 1
	lastEvictedIndex uint64 // of the leaf of the newest evicted line
	lines            lineQueue
	usedBytes        int
}

// trailLine is one release.
type trailLine struct {
	_      struct{} `cbor:",toarray"`
	Index  uint64   // of its leaf
	Record []byte
}

// trailLineOverhead is the size of a trailLine in memory, without its record. Its encoding needs less.
const trailLineOverhead = 32

func (l *trailLine) size() int { return trailLineOverhead + len(l.Record) }

// trailRecovery marks the place in all trails at which a recovery began an epoch.
type trailRecovery struct {
	_            struct{} `cbor:",toarray"`
	Epoch        uint64
	Generation   uint64 // of the root that the recovery added
	LogSize      uint64 // lines with a lower index are from before the recovery
	LossAccepted bool
}

func (t *trail) appendLine(line trailLine) {
	t.lines.push(line)
	t.usedBytes += line.size()
}

// lastNumber returns how many lines the trail has ever had.
func (t *trail) lastNumber() uint64 { return t.evicted + uint64(t.lines.len()) }

// copyOfTrail returns a policy's trail, which may be empty. The caller may change it, and pass it to storeTrail.
func (s *trails) copyOfTrail(p *Policy) *trail {
	if stored, ok := s.byPolicy.get(p.ID[:]); ok {
		return new(*stored.(*trail))
	}
	return &trail{policy: p.ID, team: p.teamName()}
}

// storeTrail adds or replaces a trail, which must not change afterwards.
func (s *trails) storeTrail(t *trail) {
	key := t.policy // a copy, because the tree keeps its keys, and would otherwise keep the evicted lines of t in memory
	if old, ok := s.byPolicy.get(key[:]); ok {
		s.usedBytes -= old.(*trail).usedBytes
		s.evictedLines -= old.(*trail).evicted
	}
	s.usedBytes += t.usedBytes
	s.evictedLines += t.evicted
	s.byPolicy.put(key[:], t)
}

// allTrails returns the trails in the order of their policies' ids.
func (s *trails) allTrails() iter.Seq[*trail] {
	return func(yield func(*trail) bool) {
		for _, t := range s.byPolicy.iterateFrom(nil) {
			if !yield(t.(*trail)) {
				return
			}
		}
	}
}

// appendToTrails adds a line for each accepted release that has a record.
func (d *data) appendToTrails(e *Releases, records [][]byte, results []ReleaseResult) {
	var changed []*trail
	for i, record := range records {
		if len(record) == 0 || results[i].Err != nil {
			continue
		}
		id := e.decisionOf(i).Basis.Policy
		at := slices.IndexFunc(changed, func(t *trail) bool { return t.policy == id })
		if at < 0 {
			p, _ := d.policies.get(id) // it exists, because the release was accepted
			at = len(changed)
			changed = append(changed, d.trails.copyOfTrail(p))
		}
		changed[at].appendLine(trailLine{Index: results[i].Index, Record: record})
	}
	for _, t := range changed {
		d.trails.storeTrail(t)
	}
	if d.trails.usedBytes > trailsCapacity {
		d.trails.evictDownTo(trailsCapacity - evictionBytes)
	}
}

// startTrails runs when an existing cluster reaches LevelAudit. It notes that earlier releases of its policies have no lines.
func (d *data) startTrails() {
	for _, p := range d.policies.byID.iterateFrom(nil) {
		t := d.trails.copyOfTrail(p.(*Policy))
		t.startedLate = true
		d.trails.storeTrail(t)
	}
	if d.epoch > 1 { // the recovery may have abandoned an epoch that had trails already, and a reader may hold its cursor
		d.markRecoveryInTrails()
	}
}

// markRecoveryInTrails notes that the current epoch began with a recovery. It must run before the epoch's first line.
func (d *data) markRecoveryInTrails() {
	d.trails.recoveries = append(slices.Clone(d.trails.recoveries), trailRecovery{
		Epoch:        d.epoch,
		Generation:   d.generation,
		LogSize:      d.log.size,
		LossAccepted: d.registers.lossEpoch == d.epoch,
	})
}
