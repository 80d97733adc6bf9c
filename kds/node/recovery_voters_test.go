package node

import (
	"slices"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore"
)

// Earlier commands refuse a report with Voters, so the usual report must do without, also after a node's restart.
func TestReportListsOnlyUnusualVoters(t *testing.T) {
	t.Parallel()
	a, b, formerB := api.ID{1}, api.ID{2}, api.ID{3}
	for bVotes, want := range map[bool][]api.ID{true: {a, b}, false: {a}} {
		report := RecoveryReport{Newest: a, Archives: []ArchiveReport{
			{Slot: "a", ServerID: a, Incarnation: 1, Index: 20},
			{Slot: "b", ServerID: formerB, Incarnation: 1, Index: 10},
			{Slot: "b", ServerID: b, Incarnation: 2, Index: 19},
		}}
		for _, archive := range report.Archives {
			report.Servers = append(report.Servers, ReportedServer{Slot: archive.Slot, ServerID: archive.ServerID})
		}
		report.setVoters([]raftstore.Member{
			{ID: raftstore.ServerID(b), Voter: bVotes},
			{ID: raftstore.ServerID(a), Voter: true},
		})
		if got := report.LastVoters(); !slices.Equal(got, want) {
			t.Errorf("b votes: %t; LastVoters = %v, want %v", bVotes, got, want)
		}
		if isListed := report.Voters != nil; isListed == bVotes {
			t.Errorf("b votes: %t; Voters = %v, want a list only if it does not", bVotes, report.Voters)
		}
	}
}
