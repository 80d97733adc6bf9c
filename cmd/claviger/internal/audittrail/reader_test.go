package audittrail

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
)

var testPolicy = api.Policy{ClusterID: api.ID{1}, ID: api.ID{2}, Name: "acme/shop", Epoch: 1}

// testRelease returns a line whose time is its number, in Unix seconds.
func testRelease(number uint64) api.AuditLine {
	record := api.Record{
		Label: api.RecordLabel, Epoch: 1, Constraint: "POLICY:" + testPolicy.ID.String(), Name: "db", Purpose: api.RecordSecret,
		Counter: 1, TEE: "tdx", Measurement: bytes.Repeat([]byte{7}, 240), Platform: api.ID{9}, Status: "UpToDate", Time: int64(number),
	}
	raw, err := record.Marshal()
	if err != nil {
		panic(err)
	}
	return api.AuditLine{Number: number, Index: 10 * number, Record: raw, Opening: api.ID{3}}
}

// fakeTrail serves its lines in pages of one. Each request first takes the next of its failures.
type fakeTrail struct {
	Client
	lines    uint64
	failures []error
}

func (f *fakeTrail) Audit(_ context.Context, req api.AuditRequest) (api.AuditPage, error) {
	var err error
	if len(f.failures) > 0 {
		err = f.failures[0]
		f.failures = f.failures[1:]
	}
	page := api.AuditPage{Next: req.After, More: req.After.Number < f.lines}
	if page.More {
		page.Next = api.AuditCursor{Policy: req.Policy, Number: req.After.Number + 1}
		page.Lines = []api.AuditLine{testRelease(page.Next.Number)}
	}
	return page, err
}

func (*fakeTrail) Refusals(context.Context, api.AuditRequest) ([]client.NodeRefusals, error) {
	return nil, nil
}

// collector keeps the lines that it gets, until it is full.
type collector struct {
	lines    []line
	capacity int
}

func (c *collector) Write(raw []byte) (int, error) {
	if len(c.lines) == c.capacity {
		return 0, io.ErrShortWrite
	}
	c.lines = append(c.lines, line{})
	return len(raw), json.Unmarshal(raw, &c.lines[len(c.lines)-1])
}

func newTestReader(t *testing.T, trail *fakeTrail, out io.Writer, cursorFile string) *reader {
	s := &cli.Streams{Out: out, Err: new(strings.Builder), JSON: true}
	position, err := loadCursor(s, cursorFile)
	if err != nil {
		t.Fatal(err)
	}
	flags := &connect.Flags{Streams: s, Timeout: time.Minute}
	return &reader{streams: s, cursor: position, session: &session{cluster: flags, client: trail, now: time.Now, policy: testPolicy, grant: &grant{}, lookedUp: time.Now()}}
}

// wantLines compares the reason or outcome of each line, followed by its number or count.
func wantLines(t *testing.T, lines []line, want string) {
	t.Helper()
	var words []string
	for _, l := range lines {
		words = append(words, strings.TrimSuffix(fmt.Sprint(cmp.Or(l.Reason, l.Outcome), ":", l.Number+l.Count), ":0"))
	}
	if got := strings.Join(words, " "); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFailedOutputLosesNoLine(t *testing.T) {
	cursorFile := filepath.Join(t.TempDir(), "cursor")
	out := &collector{capacity: 1}
	if err := newTestReader(t, &fakeTrail{lines: 3}, out, cursorFile).follow(t.Context()); !errors.Is(err, io.ErrShortWrite) {
		t.Fatalf("follow with a full disk: got %v, want ErrShortWrite", err)
	}
	out.capacity = 9
	if err := newTestReader(t, &fakeTrail{lines: 3}, out, cursorFile).printNewLines(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantLines(t, out.lines, "released:1 released:2 released:3")
}

func TestFollowSurvivesAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &collector{capacity: 9}
		failures := []error{nil, context.DeadlineExceeded, api.NewProblem(api.CodeNoQuorum, "no quorum"), io.EOF}
		r := newTestReader(t, &fakeTrail{lines: 3, failures: failures}, out, "")
		ctx, cancel := context.WithTimeout(t.Context(), historyInterval/2)
		defer cancel()
		if err := r.follow(ctx); err != nil {
			t.Fatal(err)
		}
		wantLines(t, out.lines, "released:1 node_silent released:2 released:3")
		if notices := fmt.Sprint(r.streams.Err); strings.Count(notices, "\n") != 2 {
			t.Errorf("want one notice at each end of the outage:\n%s", notices)
		}
	})
}

func TestRefusalsArePrintedOnceOrLeaveAGap(t *testing.T) {
	node := func(boot byte, dropped uint64, rows ...api.AuditRefusal) []client.NodeRefusals {
		return []client.NodeRefusals{{Slot: "a", Server: api.ID{boot}, AuditRefusals: api.AuditRefusals{Since: time.Unix(5, 0), Dropped: dropped, Rows: rows}}}
	}
	row := func(number, count uint64) api.AuditRefusal {
		return api.AuditRefusal{Number: number, Count: count, Last: time.Unix(20, 0)}
	}
	silent := []client.NodeRefusals{{Slot: "a", Err: io.EOF}}
	var c cursor
	for _, step := range []struct {
		nodes []client.NodeRefusals
		want  string
	}{
		{node(1, 0, row(1, 2)), "refused:2"},
		{node(1, 0, row(1, 2)), ""},
		{silent, "node_silent"},
		{silent, ""},
		{node(1, 0, row(1, 5)), "refused:3"},
		{node(1, 5, row(2, 1)), "refused:1"}, // the dropped row had been printed
		{node(1, 1006, row(900, 1)), "refusals_dropped:1000 refused:1"},
		{node(2, 0, row(900, 1)), "node_started refused:1"},
		{nil, "node_removed"},
	} {
		wantLines(t, c.advanceRefusals(step.nodes, time.Unix(10, 0)), step.want)
	}
	wantLines(t, c.advanceRefusals(node(1, 0), time.Unix(1, 0)), "node_started") // the policy is older than the node
}

func TestSinceKeepsGapsAndBackdatedLines(t *testing.T) {
	at := func(second int64) line {
		return line{Outcome: released, Number: uint64(second), Time: time.Unix(second, 0)}
	}
	evicted := line{Outcome: gap, Reason: api.GapEvicted}
	recovery := line{Outcome: gap, Reason: api.GapRecovery}
	f := filter{since: time.Unix(5, 0)}
	wantLines(t, f.selectFromTrail([]line{evicted, at(4), recovery}, true), "")
	wantLines(t, f.selectFromTrail([]line{at(5), at(1)}, false), "recovery released:5 released:1")
	f = filter{since: time.Unix(5, 0)}
	wantLines(t, f.selectFromTrail([]line{at(4), recovery}, false), "recovery")
}

func TestSinceSaysWhatItHides(t *testing.T) {
	r := newTestReader(t, &fakeTrail{lines: 3}, io.Discard, "")
	r.filter.since = time.Unix(5, 0)
	const more = true
	r.filter.selectFromTrail([]line{{Outcome: gap, Reason: api.GapEvicted}}, more)
	if err := r.printNewLines(t.Context()); err != nil {
		t.Fatal(err)
	}
	if notices := fmt.Sprint(r.streams.Err); !strings.Contains(notices, "3 key releases and 1 gap") {
		t.Errorf("notices = %q, want them to count the 3 key releases and 1 gap that --since hides", notices)
	}
}

func TestNamesCannotForgeRows(t *testing.T) {
	var out strings.Builder
	const name = "db\n2027-01-01T00:00:00Z\treleased\r\x1b[2K\u202e"
	refusal := refusalLine("a", api.AuditRefusal{Kind: "key", Name: name}, 1)
	if err := new(table).printLine(&out, refusal, sessionAfter(t, []govern.Alternative{})); err != nil {
		t.Fatal(err)
	}
	if strings.Count(out.String(), "\n") != 2 || strings.ContainsAny(out.String(), "\t\r\x1b\u202e") {
		t.Errorf("table = %q, want a header and one row without control characters", &out)
	}
}

func TestPodsAndSignersAreMatchedWithEntries(t *testing.T) {
	d := &govern.Document{Allow: []govern.Alternative{
		{TDX: &govern.TDX{MRTD: "aa", ConfigID: "00"}}, {TDX: &govern.TDX{MRTD: "aa", ConfigID: "01"}}, {SGX: &govern.SGX{Signer: "bb"}},
	}}
	ids := map[string]bool{}
	for want, b := range map[string]api.Build{
		"matches entry 1":                     {TEE: "tdx", Measurement: "aa"},
		"matches entry 2":                     {TEE: "tdx", Measurement: "aa", ConfigID: "01"},
		"never listed":                        {TEE: "azure-tdx", Measurement: "aa"},
		"if it satisfies that entry's signer": {TEE: "sgx", Measurement: "aa"},
	} {
		if got := describeBuild(t, b, d.Allow); !strings.Contains(got, want) || ids[buildmatch.IDOfRecord(b)] {
			t.Errorf("%+v matches %q; want %q, and an id of its own", b, got, want)
		}
		ids[buildmatch.IDOfRecord(b)] = true
	}
}

func TestExpiredGrantIsExplained(t *testing.T) {
	g := grant{terms: &govern.Statement{Cluster: testPolicy.ClusterID, Policy: testPolicy.ID, Epoch: 1, Expires: "2027-01-01"}}
	end := time.Date(2027, 1, 2, 0, 0, 0, 0, time.UTC)
	if err := g.checkScope(&testPolicy, end.Add(-time.Second)); err != nil {
		t.Error(err)
	}
	if err := g.checkScope(&testPolicy, end); !strings.Contains(fmt.Sprint(err), "expired after 2027-01-01") {
		t.Errorf("check an expired grant: got %v, want an error with its expiry date", err)
	}
}

// scriptedTrail serves its pages in order, and notes the Since of each request.
type scriptedTrail struct {
	fakeTrail
	pages []api.AuditPage
	since []int64
}

func (s *scriptedTrail) Audit(_ context.Context, req api.AuditRequest) (api.AuditPage, error) {
	page := s.pages[len(s.since)]
	s.since = append(s.since, req.Since)
	page.More = len(s.since) < len(s.pages)
	return page, nil
}

// A node of release 0.14.0 skips nothing. The third page's line is backdated, and must not be skipped.
func TestSinceGivesTheSameResultWhetherOrNotTheNodeSkips(t *testing.T) {
	evicted := []api.AuditGap{{Reason: api.GapEvicted, First: 1, Last: 2}}
	recovery := []api.AuditGap{{Reason: api.GapRecovery, Epoch: 2}}
	for name, firstPage := range map[string]api.AuditPage{
		"skips":      {Gaps: evicted, Skipped: 2},
		"skips some": {Gaps: evicted, Skipped: 1, Lines: []api.AuditLine{testRelease(4)}},
		"skips none": {Gaps: evicted, Lines: []api.AuditLine{testRelease(3), testRelease(4)}},
	} {
		t.Run(name, func(t *testing.T) {
			trail := &scriptedTrail{pages: []api.AuditPage{
				firstPage,
				{Gaps: recovery, Lines: []api.AuditLine{testRelease(5)}},
				{Lines: []api.AuditLine{testRelease(1)}},
			}}
			out := &collector{capacity: 9}
			r := newTestReader(t, nil, out, "")
			r.session.client = trail
			r.filter.since = time.Unix(5, 0)
			if err := r.printNewLines(t.Context()); err != nil {
				t.Fatal(err)
			}
			wantLines(t, out.lines, "recovery released:5 released:1")
			if got := fmt.Sprint(trail.since); got != "[5 5 0]" {
				t.Errorf("the requests allowed skipping until %s, want [5 5 0]", got)
			}
			if notices := fmt.Sprint(r.streams.Err); !strings.Contains(notices, "hides 2 key releases and 1 gap ") {
				t.Errorf("got the notices %q, want 2 hidden releases and 1 hidden gap", notices)
			}
		})
	}
}
