package audittrail

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// smallTeam has shipped six builds, each with three key releases. Its cluster keeps three statements and four lines, and all
// of its journals are complete.
func smallTeam(t *testing.T, seed uint64) *team {
	m := newTeam(t, seed)
	for n := 1; n <= 6; n++ {
		m.ship(n, 3)
	}
	p := m.policy()
	for i := range m.journals {
		m.journals[i] = journal.At(&m.cluster, m.now).History(&m.cluster, &p)
	}
	m.keptSteps = 3
	m.keptLines = 4
	return m
}

// wantText checks that the report fails, and that its text has each of the given parts.
func (m *team) wantText(f *PeriodFlags, parts ...string) string {
	m.t.Helper()
	output, verdict := m.run(f, span{}, false)
	if verdict == nil {
		m.t.Errorf("the report counts as complete:\n%s", output)
	}
	for _, part := range parts {
		if !bytes.Contains(output, []byte(part)) {
			m.t.Errorf("want %q in:\n%s", part, output)
		}
	}
	return string(output)
}

func TestReportReachesBackThroughOneJournal(t *testing.T) {
	m := smallTeam(t, 1)
	inputs := m.allInputs()
	inputs.Journals = inputs.Journals[:1]
	inputs.Trails = append(inputs.Trails, inputs.Trails[0]) // repeated lines count once
	r, verdict := m.report(inputs, span{})
	if verdict != nil {
		t.Errorf("verdict = %v, want none", verdict)
	}
	m.wantRows(r, span{Until: m.now})
	if !r.Builds[0].StillEnabled || r.Builds[5].StillEnabled {
		t.Errorf("want a warning for the revoked build only: %+v and %+v", r.Builds[0], r.Builds[5])
	}
}

func TestReportDoesNotGuessAcrossAHole(t *testing.T) {
	m := smallTeam(t, 1)
	m.journals[0] = m.journals[0][:3] // up to the statement that allows shop-2
	inputs := m.allInputs()
	inputs.Journals = inputs.Journals[:1]
	m.wantText(inputs, "dropped the statements before number 10", "UNEXPLAINED", "only a journal says so")

	r, _ := m.report(inputs, span{})
	if want := (span{m.steps[2].Time, m.steps[9].Time}); len(r.Gaps) != 1 || r.Gaps[0].span != want {
		t.Errorf("gaps = %v, want one of %v", r.Gaps, want)
	}
	for _, b := range r.Builds {
		endsInHole := b.Name == "shop-1" || b.Name == "shop-2"
		if endsInHole && (b.Revoked != nil || b.InForce || b.Until.After(m.steps[2].Time)) {
			t.Errorf("the end of %s is guessed: %+v", b.Name, b)
		}
		if b.Name == "shop-5" && b.Allowed != nil {
			t.Errorf("the start of shop-5 is guessed: %+v", b.Allowed)
		}
	}
	if _, verdict := m.report(inputs, span{From: m.steps[9].Time.Add(time.Second)}); verdict != nil {
		t.Errorf("after the hole, the verdict is %v", verdict)
	}
}

func TestReportRefusesWrongJournals(t *testing.T) {
	m := smallTeam(t, 1)
	edit := func(i int, change func(*journal.Entry)) []byte { // with a new checksum
		entries := slices.Clone(m.journals[0])
		change(&entries[i])
		return journal.Encode(entries...)
	}
	for _, c := range []struct {
		content []byte
		want    string
	}{
		{bytes.Replace(journal.Encode(m.journals[0]...), []byte("shop-3"), []byte("shop-9"), 1), "line 5 was edited: its checksum"},
		{edit(4, func(e *journal.Entry) { e.Statement = strings.Replace(e.Statement, "shop-3", "shop-9", 1) }), "line 5 was edited"},
		{edit(11, func(e *journal.Entry) { e.Time = e.Time.Add(time.Hour) }), "line 12 was edited: the cluster has another time"},
		{journal.Encode(smallTeam(t, 2).journals[0]...), "of another cluster"},
	} {
		text := m.wantText(&PeriodFlags{Journals: []string{m.writeFile("wrong.journal", c.content)}}, "NOT USED", "wrong.journal", c.want)
		if strings.Contains(text, "shop-1") {
			t.Errorf("%s: the journal was used:\n%s", c.want, text)
		}
	}
}

func TestReportComparesTheTimesOfJournals(t *testing.T) {
	m := smallTeam(t, 1)
	revocation := &m.journals[0][3] // the cluster has dropped it
	revocation.Time = revocation.Time.Add(-time.Minute)
	m.wantText(m.allInputs(), "NOT USED", "0.journal", "1.journal", "one of them was edited")
}

func TestReportCountsOnlyApprovers(t *testing.T) {
	m := smallTeam(t, 1)
	stranger := governtest.New(9)
	entry := &m.journals[0][1]
	entry.Signatures = append(governtest.Signatures([]byte(entry.Statement), stranger), entry.Signatures...)
	r, _ := m.report(m.allInputs(), span{})
	m.wantRows(r, span{Until: m.now})

	entry.Signatures = entry.Signatures[:2]
	inputs := m.allInputs()
	inputs.Journals = inputs.Journals[:1]
	m.wantText(inputs, "lack the time or signatures of statement 2")
}

// One approver can claim in a journal that a statement was applied and lost.
func TestReportIgnoresALostStatementWithoutAQuorum(t *testing.T) {
	m := smallTeam(t, 1)
	m.loseAndRepair(func() {
		m.allow("forged")
		m.revoke("forged")
	})
	m.wantText(m.allInputs(), "forged", lostNote, "epoch 2 began with a restore that lost entries")
	for _, entries := range m.journals {
		for i, e := range entries {
			if e.Number == 13 {
				entries[i].Signatures = governtest.Signatures([]byte(e.Statement), m.people[0])
			}
		}
	}
	if text := m.wantText(m.allInputs(), "epoch 2 began"); strings.Contains(text, "forged") {
		t.Errorf("the statement was used:\n%s", text)
	}
}

// The copies that a repair makes have no times.
func TestReportInventsNoTime(t *testing.T) {
	m := smallTeam(t, 1)
	m.loseAndRepair(func() { m.ship(7, 3) })
	for _, entries := range m.journals {
		for i, e := range entries {
			if e.Number > 12 && e.Epoch == 1 {
				entries[i].Time = time.Time{}
				entries[i].Copied = true
			}
		}
	}
	r, _ := m.report(m.allInputs(), span{})
	lost := r.Builds[6]
	if !lost.Lost || !lost.Allowed.Time.IsZero() || lost.Releases != len(m.facts[6].releases) {
		t.Errorf("got %+v, want the lost shop-7 with its key releases, and without a time", lost)
	}
}

func TestReportShowsWrongAndMissingLines(t *testing.T) {
	m := smallTeam(t, 1)
	saved := m.collected.String()
	lines := strings.SplitAfter(saved, "\n")
	for content, want := range map[string][]string{
		"":                                     {"key releases 1 to 14 are neither"},
		lines[0] + strings.Join(lines[3:], ""): {"key releases 2 to 3 are neither"},
		strings.Replace(saved, `"db"`, `"other"`, 1):             {"line 1, because it differs from its record in name", "key releases 1 to 1"},
		strings.Replace(saved, `"number":2,`, `"number":18,`, 1): {"line 2, because the cluster or an earlier line has another"},
		smallTeam(t, 2).collected.String():                       {"of another policy or cluster", "key releases 1 to 14"},
	} {
		inputs := m.allInputs()
		inputs.Trails = []string{m.writeFile("wrong.jsonl", []byte(content))}
		m.wantText(inputs, want...)
	}

	m.keptLines = 0
	inputs := m.allInputs()
	inputs.Trails = []string{m.writeFile("start.jsonl", []byte(lines[0]))}
	m.wantText(inputs, "to now: key releases 2 to 18")
}

// Lost lines have the same numbers as the first ones after the restore, so they must not hide that those are missing.
func TestLossCoversLinesThatNobodyCollected(t *testing.T) {
	m := smallTeam(t, 1)
	m.loseAndRepair(func() { m.ship(7, 9) })
	collected := m.collected.Len()
	m.ship(8, 3)
	missedUntil := m.now
	m.collected.Truncate(collected)
	m.collect(line{Outcome: gap, Reason: "evicted", First: 19, Last: 21})
	m.ship(9, 6)
	r, _ := m.report(m.allInputs(), span{})
	if len(r.Gaps) != 1 || r.Gaps[0].Until.Before(missedUntil) {
		t.Errorf("gaps = %v, want one that lasts beyond %v", r.Gaps, missedUntil)
	}
}

// The file has no sign of the missing lines, as when one of a collector's files is left out.
func TestLossCoversLinesThatAreMissingAfterTheRecovery(t *testing.T) {
	m := smallTeam(t, 1)
	loss := m.loseAndRepair(func() { m.ship(7, 9) })
	collected := m.collected.Len()
	m.ship(8, 3)
	missedUntil := m.now
	m.collected.Truncate(collected)
	m.ship(9, 6)
	r, _ := m.report(m.allInputs(), span{})
	if len(r.Gaps) != 1 || r.Gaps[0].From.After(loss.From) || r.Gaps[0].Until.Before(missedUntil) {
		t.Errorf("gaps = %v, want one that covers %v to %v", r.Gaps, loss.From, missedUntil)
	}
}

func TestReleaseToARevokedBuildIsUnexplained(t *testing.T) {
	m := smallTeam(t, 1)
	m.obtain("shop-5")
	m.wantText(m.allInputs(), "UNEXPLAINED")
}

func TestReportOfAFirmwareEntryAndARotation(t *testing.T) {
	m := smallTeam(t, 1)
	d := m.document()
	d.Allow = append(d.Allow, govern.Alternative{TDX: &govern.TDX{MRTD: fmt.Sprintf("%x", register("any", 0)), FirmwareOnly: true}})
	m.sign(&govern.Statement{Kind: govern.Change, Document: d})
	m.obtain("any")
	m.rotate()
	output, verdict := m.run(m.allInputs(), span{}, false)
	for _, want := range []string{"covers many builds, of which 1 obtained", "creates key version 2"} {
		if verdict != nil || !bytes.Contains(output, []byte(want)) {
			t.Errorf("the verdict is %v; want none, and %q in:\n%s", verdict, want, output)
		}
	}
}

// Another product allows other builds, and a higher security version revokes some.
func TestReportTellsASignersEntriesApart(t *testing.T) {
	m := newTeam(t, 1)
	sgx := func(product, minSVN uint16) govern.Alternative {
		return govern.Alternative{SGX: &govern.SGX{Signer: strings.Repeat("ab", 32), Product: &product, MinSVN: minSVN}}
	}
	for _, allow := range [][]govern.Alternative{{sgx(1, 1)}, {sgx(1, 1), sgx(2, 1)}, {sgx(1, 2), sgx(2, 1)}} {
		d := m.document()
		d.Allow = allow
		m.sign(&govern.Statement{Kind: govern.Change, Document: d})
	}
	r, _ := m.report(m.allInputs(), span{})
	if len(r.Builds) != 3 || r.Builds[0].Revoked == nil || !r.Builds[1].InForce || !r.Builds[2].InForce {
		t.Errorf("got %q, want a revoked entry and two in force", reportedRows(r))
	}
}

func TestGapOfAHandoverNeverEnds(t *testing.T) {
	at := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	handover := &history.Applied{Time: at, NotBefore: at, NotAfter: at, Parent: &history.Applied{}}
	handover.Statement = &govern.Statement{Kind: govern.SettleHandover, Handover: &govern.Handover{}}
	gaps := selectGaps(span{From: at.AddDate(1, 0, 0)}, statementGaps([]*history.Applied{handover}))
	if len(gaps) != 1 || gaps[0].Reason != gapHandedOver {
		t.Errorf("a year later, the gaps are %v, want that of the handover", gaps)
	}
}

func TestParsePeriod(t *testing.T) {
	now := time.Date(2027, 1, 8, 12, 0, 0, 0, time.UTC)
	for _, c := range []struct{ since, until, want string }{
		{"2026-12-31", "2026-12-31", "2026-12-31 23:59"},
		{"", "2026-12-31T10:00:00Z", "2026-12-31 10:00"},
		{"7d", "2030-01-01", "2027-01-08 12:00"},
		{"2026-12-31", "2026-12-30", "is before --since"},
		{"2030-01-01", "", "in the future"},
		{"", "December", "is not a time"},
	} {
		period, err := (&PeriodFlags{Since: c.since, Until: c.until}).parsePeriod(now)
		got := formatMinute(period.Until, "")
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%q to %q: got %q, want %q", c.since, c.until, got, c.want)
		}
	}
}
