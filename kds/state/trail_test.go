package state

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// emptyTrailsSize is the size in bytes of the last section of a snapshot without trails and recoveries.
const emptyTrailsSize = 3

// settingsSize is the size of the operators' settings in the snapshot of a new cluster. They come before the trails.
const settingsSize = 2 + 3 + 1 + 3 + 3 + 11 + 1

// emptyFirmwareSize is what each member adds to the settings while its firmware is unknown.
const emptyFirmwareSize = 36

// auditedBatch joins releases to one entry, with a record for each release under a policy.
func auditedBatch(t testing.TB, list ...Entry) *AuditedReleases {
	t.Helper()
	e := &AuditedReleases{Releases: *batchReleases(t, list...), Records: make([][]byte, len(list))}
	for i := range list {
		if e.Releases.decisionOf(i).hasPolicy() {
			e.Records[i] = exampleValues.shorten([]byte("record"))
		}
	}
	return e
}

// addLines commits a release under a policy for each record.
func addLines(t *testing.T, m *Machine, p *Policy, records ...string) {
	t.Helper()
	r := releaseOf(p, 1, 0)
	r.Release.Epoch = m.View().Epoch
	for batch := range slices.Chunk(records, 80) {
		e := auditedBatch(t, slices.Repeat([]Entry{r}, len(batch))...)
		for i, record := range batch {
			e.Records[i] = exampleValues.shorten([]byte(record))
		}
		if n := countAccepted(t, m, e); n != len(batch) {
			t.Fatalf("%d of %d releases were accepted", n, len(batch))
		}
	}
}

// expectTrail reads the audit trail of acme/orders from a cursor to the end, compares it with want, and returns the new cursor. In want, "2b"
// is line 2 with the record "b". Gaps read "evicted:FIRST-LAST", "before_trail", and "loss:EPOCH" or "recovery:EPOCH" for a recovery with or
// without accepted loss.
func expectTrail(t *testing.T, m *Machine, cursor api.AuditCursor, want string) api.AuditCursor {
	t.Helper()
	var got []string
	for more := true; more; {
		page, err := m.TrailPage(ordersPolicy(t, m), cursor)
		if err != nil {
			t.Fatal(err)
		}
		for _, gap := range page.Gaps {
			got = append(got, gapText(gap))
		}
		for _, line := range page.Lines {
			got = append(got, fmt.Sprintf("%d%s", line.Number, line.Record))
		}
		cursor = page.Next
		more = page.More
	}
	if text := strings.Join(got, " "); text != want {
		t.Errorf("the trail reads %q, want %q", text, want)
	}
	return cursor
}

func gapText(gap api.AuditGap) string {
	switch {
	case gap.Reason == api.GapEvicted:
		return fmt.Sprintf("evicted:%d-%d", gap.First, gap.Last)
	case gap.LossAccepted:
		return fmt.Sprint("loss:", gap.Epoch)
	case gap.Reason == api.GapRecovery:
		return fmt.Sprint("recovery:", gap.Epoch)
	}
	return gap.Reason
}

// keepLines evicts all but the newest n lines, whose records have one byte.
func keepLines(m *Machine, n int) { m.data.trails.evictDownTo(n * (trailLineOverhead + 1)) }

var fromStart api.AuditCursor

func TestTrailHasOnlyAcceptedReleases(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	outdated := releaseOf(ordersPolicy(t, m), 1, 0)
	mustApply(t, m, approvedBy(t, changeStatement(t, m, policyDocument(4)), alice, bob))
	out := mustApply(t, m, auditedBatch(t, releaseEntry(1), outdated, releaseOf(ordersPolicy(t, m), 1, 0))).(ReleasedTogether)
	page, err := m.TrailPage(ordersPolicy(t, m), fromStart)
	if err != nil || len(page.Lines) != 1 || page.Lines[0].Index != out.Results[2].Index {
		t.Fatalf("trail page = %+v, %v, want only the line of the accepted policy release", page, err)
	}
	expectTrail(t, m, page.Next, "")
	for _, cursor := range []api.AuditCursor{{Number: 2}, {Number: 1<<64 - 1}, {Epoch: 2}} {
		if _, err := m.TrailPage(ordersPolicy(t, m), cursor); !errors.Is(err, errCursorBeyondEnd) {
			t.Errorf("%+v: %v, want errCursorBeyondEnd", cursor, err)
		}
	}
}

// From LevelAudit on, a key release under a policy is rejected without an audit record. Otherwise a host could delay an entry from before the
// level rose, and obtain a key that the audit trail does not show.
func TestNoReleaseWithoutALineFromTheLevelOn(t *testing.T) {
	t.Parallel()
	m := machineWithPolicyAt(t, LevelAudit-1)
	r := releaseOf(ordersPolicy(t, m), 1, 0)
	mustApply(t, m, r)
	expectRejected(t, "a record below the level", m, auditedBatch(t, r), ErrLevel)
	if err := buildAt(LevelAudit - 1).Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil {
		t.Fatal(err)
	}

	mustApply(t, m, &RaiseLevel{Epoch: 1, Level: LevelAudit})
	expectRejected(t, "a single release", m, r, errNoRecord)
	withoutRecord := auditedBatch(t, r)
	withoutRecord.Records[0] = nil
	for _, e := range []Entry{batchReleases(t, r), &Rationed{Slot: "a", Time: 1, Releases: *batchReleases(t, r)}, withoutRecord} {
		if out := mustApply(t, m, e).(ReleasedTogether); !errors.Is(out.Results[0].Err, errNoRecord) {
			t.Errorf("%T: %+v, want errNoRecord", e, out.Results)
		}
	}
	cursor := expectTrail(t, m, fromStart, "before_trail")
	addLines(t, m, ordersPolicy(t, m), "a")
	expectTrail(t, m, cursor, "1a")
	expectTrail(t, restoreCopy(t, m), fromStart, "before_trail 1a")
}

func TestMalformedAuditedReleases(t *testing.T) {
	t.Parallel()
	r := releaseOf(ordersPolicy(t, machineWithPolicy(t)), 1, 0)
	for name, spoil := range map[string]func(*AuditedReleases){
		"too few records":        func(e *AuditedReleases) { e.Records = e.Records[:1] },
		"a long record":          func(e *AuditedReleases) { e.Records[0] = make([]byte, maxShortRecord+1) },
		"a constraint's record":  func(e *AuditedReleases) { e.Records[1] = []byte{1} },
		"a time without a slot":  func(e *AuditedReleases) { e.Time = 1 },
		"a decision that is not": func(e *AuditedReleases) { e.Releases.Leaves[0].Decision = 9 },
	} {
		e := auditedBatch(t, r, releaseEntry(1))
		spoil(e)
		if _, err := Encode(e); !errors.Is(err, ErrEntry) {
			t.Errorf("%s: %v, want ErrEntry", name, err)
		}
	}
}

// A recovery loses lines 3 and 4 of the audit trail, and the new epoch reuses their numbers. A reader whose cursor is past the lost lines must
// still get the new ones, and must be told of the loss.
func TestCursorLosesNoLineInARecovery(t *testing.T) {
	t.Parallel()
	old := machineWithPolicy(t)
	p := ordersPolicy(t, old)
	addLines(t, old, p, "a")
	behind := expectTrail(t, old, fromStart, "1a")
	addLines(t, old, p, "b")
	m := recoverMachine(t, old, api.AcceptEntriesSentence)
	addLines(t, old, p, "c", "d")
	ahead := expectTrail(t, old, behind, "2b 3c 4d")

	expectTrail(t, m, ahead, "loss:2")
	addLines(t, m, p, "x", "y", "z")
	m = restoreCopy(t, m)
	expectTrail(t, m, behind, "2b loss:2 3x 4y 5z")
	current := expectTrail(t, m, ahead, "loss:2 3x 4y 5z")
	expectTrail(t, m, current, "")
	expectTrail(t, recoverMachine(t, m, ""), current, "recovery:3")
	expectTrail(t, recoverMachine(t, m, ""), fromStart, "1a 2b loss:2 3x 4y 5z recovery:3")

	ofOtherRestore := current
	ofOtherRestore.Root[0]++
	expectTrail(t, m, ofOtherRestore, "loss:2 3x 4y 5z")

	keepLines(m, 4)
	expectTrail(t, m, fromStart, "evicted:1-1 2b loss:2 3x 4y 5z")
	keepLines(m, 3)
	expectTrail(t, m, behind, "loss:2 evicted:2-2 3x 4y 5z")
	expectTrail(t, m, ahead, "loss:2 3x 4y 5z")
	keepLines(m, 1)
	expectTrail(t, m, ahead, "loss:2 evicted:0-4 5z")
	keepLines(m, 0)
	expectTrail(t, restoreCopy(t, m), fromStart, "loss:2 evicted:1-5")
	expectTrail(t, m, current, "")
}

// A cluster is recovered from a state that predates the audit trail. A reader with a cursor from the lost trail gets all new lines.
func TestRestoreOfAStateFromBeforeTheTrail(t *testing.T) {
	t.Parallel()
	old := machineWithPolicyAt(t, LevelAudit-1)
	m := recoverMachine(t, old, api.AcceptEntriesSentence)
	mustApply(t, old, &RaiseLevel{Epoch: 1, Level: LevelAudit})
	addLines(t, old, ordersPolicy(t, old), "a")
	cursor := expectTrail(t, old, fromStart, "before_trail 1a")

	addLines(t, m, ordersPolicy(t, m), "x", "y")
	expectTrail(t, m, cursor, "loss:2 1x 2y")
	expectTrail(t, restoreCopy(t, m), fromStart, "before_trail loss:2 1x 2y")
}

// One policy fills the capacity for audit trails. Only its own oldest lines are evicted, and all nodes evict the same ones.
func TestBusyPolicyEvictsItsOwnLines(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	m := machineWithPolicy(t)
	addLines(t, m, ordersPolicy(t, m), "a", "b")
	text := createStatement(t, policyDocument(3, func(d *govern.Document) { d.Policy = "acme/busy" }))
	mustApply(t, m, approvedBy(t, text, alice))
	busy, _ := m.Policy(govern.Hash(text))
	records := slices.Repeat([]string{strings.Repeat("x", maxTrailRecord)}, trailsCapacity/maxTrailRecord)
	addLines(t, m, busy, records...)

	frozen := &Machine{data: m.data}
	before := snapshotBytes(t, frozen)
	other := restoreCopy(t, m)
	addLines(t, m, busy, records[:3000]...)
	addLines(t, other, busy, records[:3000]...)
	if !bytes.Equal(snapshotBytes(t, m), snapshotBytes(t, other)) {
		t.Error("a node that began with a snapshot has evicted other lines")
	}
	if !bytes.Equal(before, snapshotBytes(t, frozen)) {
		t.Error("later entries have changed a frozen state")
	}

	expectTrail(t, m, fromStart, "1a 2b")
	used, capacity, evicted := m.TrailUse()
	if used > capacity || used < capacity-2*evictionBytes {
		t.Errorf("the trails use %d of %d bytes, want them nearly full", used, capacity)
	}
	page, err := m.TrailPage(busy, fromStart)
	want := []api.AuditGap{{Reason: api.GapEvicted, First: 1, Last: evicted}}
	if err != nil || !slices.Equal(page.Gaps, want) || page.Lines[0].Number != evicted+1 || !page.More {
		t.Fatalf("gaps %+v, want %+v: %v", page.Gaps, want, err)
	}
	if raw, err := api.MarshalFor(page, api.KnownRevision()); err != nil || len(raw) > api.MaxReplyBody {
		t.Errorf("the largest page has %d bytes: %v, want at most MaxReplyBody", len(raw), err)
	}
}

// Eviction compares whole teams. A team with 100 policies of one line each loses lines before a team with one policy of 40 lines.
func TestTeamGainsNoTrailSpaceFromMorePolicies(t *testing.T) {
	t.Parallel()
	var s trails
	addTrail := func(id byte, team string, lines int) {
		added := &trail{policy: [32]byte{id}, team: team}
		for range lines {
			added.appendLine(trailLine{})
		}
		s.storeTrail(added)
	}
	addTrail(0, "quiet", 40)
	for id := range byte(100) {
		addTrail(id+1, "busy", 1)
	}
	s.evictDownTo(100 * trailLineOverhead)
	kept := map[string]int{}
	for each := range s.allTrails() {
		kept[each.team] += each.lines.len()
	}
	if kept["quiet"] != 40 || kept["busy"] != 60 {
		t.Errorf("kept lines: %v, want 40 of the quiet team and 60 of the busy one", kept)
	}
}

func TestRestoreRefusesTrails(t *testing.T) {
	t.Parallel()
	good := recoverMachine(t, machineWithPolicy(t), "")
	addLines(t, good, ordersPolicy(t, good), "a", "b")
	for name, spoil := range map[string]func(*trail, *trailRecovery){
		"an unknown policy":        func(tr *trail, _ *trailRecovery) { tr.policy[0]++ },
		"lines out of order":       func(tr *trail, _ *trailRecovery) { slices.Reverse(tr.lines.newest) },
		"a line beyond the log":    func(tr *trail, _ *trailRecovery) { tr.lines.at(1).Index++ },
		"an empty record":          func(tr *trail, _ *trailRecovery) { tr.lines.at(0).Record = nil },
		"a long record":            func(tr *trail, _ *trailRecovery) { tr.lines.at(0).Record = make([]byte, maxTrailRecord+1) },
		"evictions without leaves": func(tr *trail, _ *trailRecovery) { tr.evicted = 1 },
		"a future recovery":        func(_ *trail, r *trailRecovery) { r.Epoch++ },
		"a recovery without root":  func(_ *trail, r *trailRecovery) { r.Generation = 0 },
	} {
		m := restoreCopy(t, good)
		spoiled := m.data.trails.copyOfTrail(ordersPolicy(t, m))
		spoil(spoiled, &m.data.trails.recoveries[0])
		m.data.trails.storeTrail(spoiled)
		if err := New().Restore(bytes.NewReader(snapshotBytes(t, m))); !errors.Is(err, errTrailRows) {
			t.Errorf("%s: %v, want errTrailRows", name, err)
		}
	}
}
