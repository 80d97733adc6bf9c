package recovery

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

// lossCase begins as three voters a, b and c with whole, equal archives. The source is that of a.
type lossCase struct {
	circumstances
	report  node.RecoveryReport
	known   rollback
	a, b, c *node.ArchiveReport
}

func newLossCase() *lossCase {
	c := &lossCase{report: node.RecoveryReport{Newest: api.ID{'a'}}}
	c.isDisk = func(a *node.ArchiveReport) bool { return a.Path != "copy" }
	for _, slot := range []string{"a", "b", "c"} {
		id := api.ID{slot[0]}
		c.report.Servers = append(c.report.Servers, node.ReportedServer{Slot: slot, ServerID: id, Epoch: 1})
		archive := node.ArchiveReport{Kind: node.KindArchive, Slot: slot, ServerID: id, Epoch: 1, Index: 20}
		c.report.Archives = append(c.report.Archives, archive)
	}
	c.a = &c.report.Archives[0]
	c.b = &c.report.Archives[1]
	c.c = &c.report.Archives[2]
	return c
}

func (c *lossCase) prove() error { return c.proveNothingLost(&c.report, c.a, c.known) }

// Each letter is a disk: whole, torn, damaged, missing, or only a copy.
func TestWhichDisksProveThatNothingIsLost(t *testing.T) {
	t.Parallel()
	for disks, proven := range map[string]bool{
		"www": true, "wwm": true, "wwd": true, "dww": true, "wwt": true, "wtt": true, "ttt": true,
		"wmm": false, "wdm": false, "dwm": false, "wdd": false, "wtm": false, "wtd": false, "wcc": false, "ccc": false,
	} {
		c := newLossCase()
		for i, state := range disks {
			a := &c.report.Archives[i]
			switch state {
			case 't':
				a.Torn = node.TornLastWrite
			case 'd':
				a.Torn = "any other text"
			case 'm':
				a.Problem = "it is empty"
			case 'c':
				a.Path = "copy"
			}
		}
		if err := c.prove(); (err == nil) != proven {
			t.Errorf("disks %s: got %v; want a proof: %t", disks, err, proven)
		}
	}
}

func TestLossIsAssumedWithoutProof(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		change func(*lossCase)
		want   string // part of the reason; empty if nothing is lost
	}{
		"the last voter's disk alone": {func(c *lossCase) {
			c.report.Voters = []api.ID{c.a.ServerID}
			c.report.Archives = c.report.Archives[:1]
		}, ""},
		"most slots, but not the voter": {func(c *lossCase) {
			c.report.Voters = []api.ID{c.c.ServerID}
			c.c.Problem = "it is empty"
		}, "the last voter (server 63"},
		"the last voter's write is torn": {func(c *lossCase) {
			c.report.Voters = []api.ID{c.a.ServerID}
			c.a.Torn = node.TornLastWrite
		}, "the last voter"},
		"a torn write in a cluster of one slot": {func(c *lossCase) {
			c.report.Servers = c.report.Servers[:1]
			c.report.Archives = c.report.Archives[:1]
			c.a.Torn = node.TornLastWrite
		}, ""},
		"one of the last two voters, and a node that has left": {func(c *lossCase) {
			c.report.Voters = []api.ID{c.a.ServerID, c.b.ServerID}
			c.b.Problem = "it is empty"
		}, "only 1 of 2"},
		"the last voter's disk is behind a leaver's": {func(c *lossCase) {
			c.report.Voters = []api.ID{c.c.ServerID}
			c.c.Index--
		}, "only voter's disk is older"},
		"an earlier boot of a voter's slot": {func(c *lossCase) {
			c.report.Servers = append(c.report.Servers, node.ReportedServer{Slot: "b", ServerID: api.ID{2}, Epoch: 1})
			c.b.Index = 10
			c.c.Problem = "it is empty"
		}, "only 1 of 3"},
		"a planned stop": {func(c *lossCase) {
			c.a.Ended, c.a.Final = true, true
			c.report.Archives = c.report.Archives[:1]
		}, ""},
		"a copy is ahead": {func(c *lossCase) {
			c.a.Path = "copy"
			c.a.Index++
		}, "disks are older"},
		"no voter is known":  {func(c *lossCase) { c.report.Servers = nil }, "only 0 of 0"},
		"not the newest":     {func(c *lossCase) { c.a.Leaves = "behind" }, "behind"},
		"a journal is ahead": {func(c *lossCase) { c.known.reason = "journal" }, "journal"},
		"declared":           {func(c *lossCase) { c.declaredLoss = true }, "declared"},
		"relaxed fsync":      {func(c *lossCase) { c.relaxedFsync = true }, "relaxed"},
	} {
		c := newLossCase()
		test.change(c)
		err := c.prove()
		if (err == nil) != (test.want == "") || !strings.Contains(fmt.Sprint(err), test.want) {
			t.Errorf("%s: got %v, want the reason %q", name, err, test.want)
		}
	}
}

func TestJournalWritesWithoutAnIndex(t *testing.T) {
	t.Parallel()
	noon := time.Date(2027, 1, 1, 12, 0, 0, 0, time.UTC)
	write := journal.Entry{Epoch: 2, Time: noon, Secret: "write"}
	for name, c := range map[string]struct {
		other    journal.Entry
		snapshot time.Time
		want     int
	}{
		"alone":                  {want: 1},
		"its reply's index":      {other: journal.Entry{Epoch: 2, Time: noon, Secret: "write", Index: 9}},
		"refused":                {other: journal.Entry{Epoch: 2, Time: noon, Secret: "write", Refused: true}},
		"a later index":          {other: journal.Entry{Epoch: 2, Time: noon.Add(time.Hour), Index: 9}},
		"an earlier index":       {other: journal.Entry{Epoch: 2, Time: noon.Add(-time.Hour), Index: 9}, want: 1},
		"another epoch's index":  {other: journal.Entry{Epoch: 1, Time: noon.Add(time.Hour), Index: 9}, want: 1},
		"before a checked point": {snapshot: noon.Add(time.Hour)},
	} {
		if got := journal.WithoutPosition([]journal.Entry{write, c.other}, 2, c.snapshot); len(got) != c.want {
			t.Errorf("%s: %d writes are unchecked, want %d", name, len(got), c.want)
		}
	}
}

func TestSpecIsReadOnlyInAClusterFolder(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, added := range []string{"cluster.yaml", "cluster.json"} {
		if err := os.WriteFile(filepath.Join(dir, added), []byte("kind: Cluster\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := readCircumstances(filepath.Join(dir, "Downloads", node.RecoveryReportFile), false)
		if wantError := added == "cluster.json"; (err != nil) != wantError {
			t.Errorf("after adding %s: got %v; want an error: %t", added, err, wantError)
		}
	}
}

func TestReportWithoutItsRecordIsNotChecked(t *testing.T) {
	t.Parallel()
	alone, err := readCircumstances(filepath.Join(t.TempDir(), "Downloads", node.RecoveryReportFile), false)
	if err != nil {
		t.Fatal(err)
	}
	c := newLossCase()
	c.b.Path = "/var/lib/claviger/old/b/server"
	f := recoverApproveFlags{circumstances: alone, proof: &operatorsProof{}}
	view := &statementView{Statement: &api.RecoveryStatement{Source: c.a.Source()}}
	f.decideLoss(&c.report, view)
	if !strings.Contains(fmt.Sprint(view.NotChecked), recordFile) {
		t.Errorf("NotChecked = %q, want it to name %s", view.NotChecked, recordFile)
	}
}
