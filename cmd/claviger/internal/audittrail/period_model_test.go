package audittrail

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha512"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// fact is what has happened to a build during one interval. The team writes it down as it acts, without any code of the report.
type fact struct {
	name                 string
	allowed, revoked     time.Time
	allowedBy, revokedBy []string
	lost                 bool
	ended                time.Time // by a restore
	revokedInVain        time.Time // a restore has lost that
	releases             []modelRelease
}

type modelRelease struct {
	time             time.Time
	machine, version uint64
}

// storedState is what a snapshot has. Like a real cluster, it shows only its newest statements and lines.
type storedState struct {
	steps   []api.PolicyStep
	lines   []api.AuditLine
	builds  []string
	version uint64
}

// team plays a policy's approvers, its workloads, a log collector and the cluster.
type team struct {
	Client
	storedState
	t      testing.TB
	random *rand.Rand
	now    time.Time
	dir    string

	cluster   api.Cluster
	policyID  api.ID
	keptSteps int
	keptLines int
	resumedAt int // the index in lines of the first line after the restore

	people    []governtest.Person
	journals  [3][]journal.Entry
	recorded  [3]map[string]bool
	collected bytes.Buffer

	facts   []*fact
	allowed map[string]*fact
}

func newTeam(t testing.TB, seed uint64) *team {
	m := &team{t: t, random: rand.New(rand.NewPCG(seed, 0)), dir: t.TempDir(), keptSteps: 32, keptLines: 200, allowed: map[string]*fact{}}
	m.now = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	m.cluster = api.Cluster{ClusterID: api.ID{byte(seed)}, Epoch: 1}
	m.version = 1
	for i := range m.journals {
		m.people = append(m.people, governtest.New(byte(i+1)))
		m.recorded[i] = map[string]bool{}
	}
	m.sign(&govern.Statement{Kind: govern.Create, Document: m.document()})
	return m
}

func (m *team) check(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func register(name string, n int) []byte {
	sum := sha512.Sum384(fmt.Append(nil, name, "/", n))
	return sum[:]
}

func (m *team) document() *govern.Document {
	d := &govern.Document{Policy: "acme/shop", Approvers: govern.Approvers{Threshold: 2}}
	for _, p := range m.people {
		d.Approvers.Keys = append(d.Approvers.Keys, p.Text())
	}
	for _, name := range m.builds {
		text := func(n int) string { return fmt.Sprintf("%x", register(name, n)) }
		d.Allow = append(d.Allow, govern.Alternative{Name: name, TDX: &govern.TDX{MRTD: text(0), RTMR0: text(1), RTMR1: text(2), RTMR2: text(3)}})
	}
	return d
}

// sign lets two approvers apply a statement. Their commands copy the stored history into their journals, before and afterwards.
func (m *team) sign(st *govern.Statement) (fingerprints []string) {
	m.now = m.now.Add(10 * time.Minute)
	st.Claviger = govern.Label
	st.Cluster = m.cluster.ClusterID
	st.Epoch = m.cluster.Epoch
	if st.Kind != govern.Create {
		st.Policy = m.policyID
		st.Expires = m.now.AddDate(0, 0, 7).Format(time.DateOnly)
		st.After = m.policy().Last
	}
	text, err := st.Marshal()
	m.check(err)
	m.policyID = cmp.Or(m.policyID, govern.Hash(text))
	signers := m.random.Perm(len(m.people))[:2]
	signatures := governtest.Signatures(text, m.people[signers[0]], m.people[signers[1]])
	m.steps = append(m.steps, api.PolicyStep{Number: uint64(len(m.steps) + 1), Time: m.now, Statement: string(text), Signatures: signatures})
	for _, i := range signers {
		p := m.policy()
		p.Steps = slices.DeleteFunc(p.Steps, func(s api.PolicyStep) bool { return m.recorded[i][s.Statement] })
		for _, e := range journal.At(&m.cluster, m.now).History(&m.cluster, &p) {
			m.journals[i] = append(m.journals[i], e)
			m.recorded[i][e.Statement] = true
		}
		key, err := govern.ParseKey(m.people[i].Text())
		m.check(err)
		fingerprints = append(fingerprints, key.Fingerprint())
	}
	slices.Sort(fingerprints)
	return fingerprints
}

func (m *team) allow(name string) {
	m.builds = append(slices.Clone(m.builds), name)
	by := m.sign(&govern.Statement{Kind: govern.Change, Document: m.document()})
	m.allowed[name] = &fact{name: name, allowed: m.now, allowedBy: by}
	m.facts = append(m.facts, m.allowed[name])
}

func (m *team) revoke(name string) {
	m.builds = slices.DeleteFunc(slices.Clone(m.builds), func(other string) bool { return other == name })
	m.allowed[name].revokedBy = m.sign(&govern.Statement{Kind: govern.Change, Document: m.document()})
	m.allowed[name].revoked = m.now
	delete(m.allowed, name)
}

func (m *team) rotate() {
	m.version++
	m.sign(&govern.Statement{Kind: govern.RotateKeys, Name: "acme/shop", Counter: m.version})
}

// obtain releases a key to a build, even to one that is not allowed.
func (m *team) obtain(name string) {
	m.now = m.now.Add(2 * time.Minute)
	machine := m.random.Uint64N(5)
	record := api.Record{
		Label: api.RecordLabel, ClusterID: m.cluster.ClusterID, Epoch: m.cluster.Epoch, Constraint: "POLICY:" + m.policyID.String(),
		Name: "db", Purpose: "aes-256", Generation: 1, Counter: m.version, TEE: "tdx", Platform: api.ID{byte(machine), 1}, Status: "UpToDate",
		Time: m.now.Unix(),
	}
	record.Measurement = slices.Concat(register(name, 0), register(name, 1), register(name, 2), register(name, 3), make([]byte, 48))
	raw, err := record.Marshal()
	m.check(err)
	number := uint64(len(m.lines) + 1)
	m.lines = append(m.lines, api.AuditLine{Number: number, Index: number, Record: raw, Opening: api.ID{3}})
	l, err := releaseLine(m.lines[number-1])
	m.check(err)
	m.collect(l)
	if f := m.allowed[name]; f != nil {
		f.releases = append(f.releases, modelRelease{m.now, machine, m.version})
	}
}

func (m *team) collect(l line) {
	l.Policy = "acme/shop"
	l.PolicyID = m.policyID
	m.check(json.NewEncoder(&m.collected).Encode(l))
}

func buildName(n int) string { return fmt.Sprint("shop-", n) }

// ship makes a software release: the new build starts beside the previous one, which is then revoked.
func (m *team) ship(n, keyReleases int) {
	m.now = m.now.Add(29*time.Hour - time.Duration(keyReleases)*2*time.Minute - time.Duration(m.random.IntN(60))*time.Minute)
	m.allow(buildName(n))
	for range keyReleases {
		m.obtain(m.builds[m.random.IntN(len(m.builds))])
	}
	if n > 1 {
		m.revoke(buildName(n - 1))
	}
	if n%40 == 0 {
		m.rotate()
	}
}

// loseAndRepair takes a snapshot, runs events, restores the snapshot, and repeats the lost changes. It returns the range of the loss.
func (m *team) loseAndRepair(events func()) span {
	snapshot := m.storedState
	wereAllowed := maps.Clone(m.allowed)
	takenAt, factsBefore := m.now, len(m.facts)
	events()
	m.now = m.now.Add(3 * time.Hour)
	restoredAt, intended := m.now, m.builds

	m.storedState = snapshot
	m.steps = slices.Clone(snapshot.steps)
	m.lines = slices.Clone(snapshot.lines)
	m.resumedAt = len(m.lines)
	m.cluster.Epoch++
	m.cluster.Losses = append(m.cluster.Losses, api.LossyRecovery{Epoch: m.cluster.Epoch, SourceEpoch: m.cluster.Epoch - 1})
	m.collect(line{Outcome: gap, Reason: api.GapRecovery, Epoch: m.cluster.Epoch})
	for _, f := range m.facts[factsBefore:] {
		f.lost = true
		f.ended = restoredAt
	}
	m.allowed = wereAllowed
	for _, name := range snapshot.builds {
		m.allowed[name].revokedInVain = m.allowed[name].revoked
		if !slices.Contains(intended, name) {
			m.revoke(name)
		}
	}
	for _, name := range intended {
		if m.allowed[name] == nil {
			m.allow(name)
		}
	}
	return span{takenAt, restoredAt}
}

func (m *team) policy() api.Policy {
	last := m.steps[len(m.steps)-1]
	return api.Policy{
		ClusterID: m.cluster.ClusterID, Epoch: m.cluster.Epoch, ID: m.policyID, Name: "acme/shop", Counter: m.version,
		Last: govern.Hash([]byte(last.Statement)), Accepted: last.Number, Steps: slices.Clone(m.steps[max(0, len(m.steps)-m.keptSteps):]),
	}
}

func (m *team) Policy(context.Context, string) (api.Policy, error) { return m.policy(), nil }

func (m *team) Audit(_ context.Context, req api.AuditRequest) (page api.AuditPage, _ error) {
	page.Next = req.After
	from, end := int(req.After.Number), len(m.lines)
	evicted := max(0, len(m.lines)-m.keptLines)
	if m.cluster.Epoch > max(req.After.Epoch, 1) {
		if max(from, evicted) < m.resumedAt {
			end = m.resumedAt
		} else {
			page.Gaps = append(page.Gaps, api.AuditGap{Reason: api.GapRecovery, Epoch: m.cluster.Epoch, LossAccepted: true})
			page.Next.Epoch = m.cluster.Epoch
		}
	}
	if from < evicted {
		page.Gaps = append(page.Gaps, api.AuditGap{Reason: api.GapEvicted, First: 1, Last: uint64(evicted)})
		from = evicted
	}
	page.Lines = m.lines[from:min(end, from+256)]
	page.Next.Number = uint64(from + len(page.Lines))
	page.More = len(page.Lines) > 0
	return page, nil
}

func (m *team) writeFile(name string, content []byte) string {
	path := filepath.Join(m.dir, name)
	m.check(os.WriteFile(path, content, 0o600))
	return path
}

// allInputs saves the three journals and the collector's file.
func (m *team) allInputs() *PeriodFlags {
	f := &PeriodFlags{Trails: []string{m.writeFile("shop.jsonl", m.collected.Bytes())}}
	for i, entries := range m.journals {
		f.Journals = append(f.Journals, m.writeFile(fmt.Sprint(i, ".journal"), journal.Encode(entries...)))
	}
	return f
}

// run does all that the command does once it is connected.
func (m *team) run(f *PeriodFlags, period span, asJSON bool) (output []byte, verdict error) {
	var out bytes.Buffer
	s := &cli.Streams{Out: &out, Err: new(strings.Builder), JSON: asJSON}
	session := &session{cluster: &connect.Flags{Streams: s, Timeout: time.Hour}, client: m, now: time.Now, policy: m.policy(), grant: &grant{}}
	verdict = f.printReport(m.t.Context(), s, session, &m.cluster, period)
	return out.Bytes(), verdict
}

func (m *team) report(f *PeriodFlags, period span) (r periodReport, verdict error) {
	m.t.Helper()
	output, verdict := m.run(f, period, true)
	if err := json.Unmarshal(output, &r); err != nil {
		m.t.Fatalf("no report: %v, %v", verdict, err)
	}
	return r, verdict
}

// expectedRows describes the facts of a period.
func (m *team) expectedRows(from, until time.Time) (rows []string) {
	for _, f := range m.facts {
		end := cmp.Or(f.revoked, f.ended, until)
		if f.allowed.After(until) || end.Before(from) {
			continue
		}
		count := 0
		machines, versions := map[uint64]bool{}, map[uint64]bool{}
		for _, r := range f.releases {
			if !r.time.Before(from) && !r.time.After(until) {
				count++
				machines[r.machine] = true
				versions[r.version] = true
			}
		}
		inForce := m.allowed[f.name] == f
		rows = append(rows, fmt.Sprintln(f.name, f.allowed, f.allowedBy, f.revoked, f.revokedBy, f.revokedInVain, f.lost, inForce,
			count, len(machines), slices.Sorted(maps.Keys(versions))))
	}
	return rows
}

func reportedRows(r periodReport) (rows []string) {
	fingerprints := func(s *signedAt) (list []string) {
		for _, name := range s.By {
			list = append(list, strings.TrimSuffix(name[strings.Index(name, "SHA256:"):], ")"))
		}
		slices.Sort(list)
		return list
	}
	for _, b := range r.Builds {
		none := &signedAt{}
		allowed, revoked := cmp.Or(b.Allowed, none), cmp.Or(b.Revoked, none)
		rows = append(rows, fmt.Sprintln(b.Name, allowed.Time, fingerprints(allowed), revoked.Time, fingerprints(revoked),
			cmp.Or(b.LostRevocation, none).Time, b.Lost, b.InForce, b.Releases, len(b.Machines), b.KeyVersions))
	}
	return rows
}

func (m *team) wantRows(r periodReport, period span) {
	m.t.Helper()
	got, want := reportedRows(r), m.expectedRows(period.From, period.Until)
	if len(want) == 0 {
		m.t.Fatalf("the model has no build in %v", period)
	}
	for i := range max(len(got), len(want)) {
		if i >= len(got) || i >= len(want) || got[i] != want[i] {
			m.t.Fatalf("in %v, the rows differ from number %d on:\ngot  %q\nwant %q", period, i, got[i:min(i+1, len(got))], want[i:min(i+1, len(want))])
		}
	}
}

// liveYear ships 300 builds, of which a restore loses three, and returns the range of that loss.
func (m *team) liveYear(keyReleasesEach int) (loss span) {
	firstLost := 50 + m.random.IntN(200)
	for n := 1; n <= 300; n++ {
		if n != firstLost {
			m.ship(n, keyReleasesEach)
			continue
		}
		loss = m.loseAndRepair(func() {
			for i := range 3 {
				m.ship(n+i, keyReleasesEach)
			}
		})
		n += 2
	}
	return loss
}

func TestReportAgreesWithAYear(t *testing.T) {
	testtier.Long(t)
	m := newTeam(t, 1)
	start := m.now
	loss := m.liveYear(12)
	if days := m.now.Sub(start).Hours() / 24; days < 350 || len(m.facts) != 301 {
		t.Fatalf("the model has %.0f days and %d intervals, want a year and 301", days, len(m.facts))
	}
	inputs := m.allInputs()
	periods := []span{{start, m.now}, loss}
	for quarter := range 4 {
		periods = append(periods, span{start.AddDate(0, 3*quarter, 0), start.AddDate(0, 3*quarter+3, 0)})
	}
	for _, period := range periods {
		r, verdict := m.report(inputs, period)
		m.wantRows(r, period)
		hasLoss := !period.Until.Before(loss.From) && !period.From.After(loss.Until)
		if (verdict != nil) != hasLoss || len(r.Unused) > 0 {
			t.Errorf("%v: the verdict is %v with the unused inputs %q, but the loss is %v", period, verdict, r.Unused, loss)
		}
		if !hasLoss {
			continue
		}
		if len(r.Gaps) != 1 {
			t.Fatalf("%v: gaps = %v, want only the loss", period, r.Gaps)
		}
		g := r.Gaps[0]
		resumed, err := api.ParseRecord(m.lines[m.resumedAt].Record)
		m.check(err)
		if want := time.Unix(resumed.Time, 0); !g.From.Equal(loss.From) || !g.Until.Equal(want) {
			t.Errorf("the gap is %v, want one from %v to the next key release, at %v", g.span, loss.From, want)
		}
	}
}

// BenchmarkReport measures the command for a year with 100,200 key releases of TDX builds, apart from its connection.
func BenchmarkReport(b *testing.B) {
	m := newTeam(b, 1)
	m.liveYear(334)
	inputs := m.allInputs()
	for b.Loop() {
		r, _ := m.report(inputs, span{})
		m.wantRows(r, span{Until: m.now})
	}
}
