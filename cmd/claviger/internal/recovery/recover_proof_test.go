package recovery

import (
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/claviger/internal/snapshot"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

// findInSource decides whether the archive that a recovery continues contains a known statement of the operators. In the cases, a
// renewal replaces the recovery shares, and a removal removes the operator Bob.
func TestFindInSource(t *testing.T) {
	alice, bob := api.ID{1}, api.ID{2}
	both := api.Operators{Threshold: 1, Keys: [][]byte{alice[:], bob[:]}}
	removal := &api.OperatorsChange{Operators: api.Operators{Threshold: 1, Keys: [][]byte{alice[:]}}}
	renewal := &api.OperatorsChange{Operators: both, Recipients: []string{"a", "b"}}
	team := &api.Team{Name: "acme"}
	verified := &verifiedReport{manifest: &api.Manifest{Operators: both}}
	source := &node.ArchiveReport{Epoch: 2, Index: 20, Applied: 20}
	for name, c := range map[string]struct {
		body                        api.AdminBody
		epoch, index, snapshotIndex uint64
		inFolder                    bool
		want                        presence
	}{
		"later epoch":                           {body: team, epoch: 3, want: absent},
		"earlier epoch":                         {body: team, epoch: 1, index: 90, want: present},
		"later index":                           {body: team, epoch: 2, index: 21, want: absent},
		"last entry":                            {body: team, epoch: 2, index: 20, snapshotIndex: 30, want: present},
		"first signer":                          {body: team, epoch: 2, want: unproven},
		"renewal without its key":               {body: renewal, epoch: 2, index: 20, want: absent},
		"renewal, cut before the next snapshot": {body: renewal, epoch: 2, index: 19, snapshotIndex: 21, want: absent},
		"renewal before a reached snapshot":     {body: renewal, epoch: 2, snapshotIndex: 20, inFolder: true, want: present},
		"renewal without positions":             {body: renewal, epoch: 2, inFolder: true, want: unproven},
		"removal without positions":             {body: removal, epoch: 2, inFolder: true, want: absent},
		"removal, with a lagging node's index":  {body: removal, epoch: 2, snapshotIndex: 20, inFolder: true, want: unproven},
		"removal that another epoch lacks":      {body: removal, epoch: 1, inFolder: true, want: absent},
		"removal that was only proposed":        {body: removal, epoch: 2, want: unproven},
	} {
		body, err := api.MarshalCanonical(c.body)
		if err != nil {
			t.Fatal(err)
		}
		known := knownStatement{
			AdminStatement: &api.AdminStatement{Epoch: c.epoch, Sequence: 5, Kind: c.body.AdminKind(), Body: body},
			entry:          journal.Entry{Epoch: c.epoch, Index: c.index},
			inFolder:       c.inFolder,
		}
		proof := operatorsProof{
			statements: []knownStatement{known},
			records: []snapshot.Record{
				{Position: snapshot.Position{Epoch: 2, Index: 10, Sequence: 4}},
				{Position: snapshot.Position{Epoch: 2, Index: c.snapshotIndex, Sequence: 5}},
			},
		}
		if got := proof.findInSource(known, verified, source); got != c.want {
			t.Errorf("%s: presence = %d, want %d", name, got, c.want)
		}
		if text := strings.Join(known.describe("", &both), "\n"); c.body == removal && !strings.Contains(text, bob.String()+" returns") {
			t.Errorf("%s: the removed operator is not named in %q", name, text)
		}
	}
}

// Policies that depend on a lost root secret are listed, even if no journal has the recovery statement that created that root.
func TestAbandonedRootGivesNoFalseAllClear(t *testing.T) {
	held := journal.Entry{Epoch: 2, Policy: api.ID{0xaa}, Generation: 2, RootID: api.ID{2}}
	lost := journal.Entry{Epoch: 3, Policy: api.ID{0xbb}, Generation: 3, RootID: api.ID{3}}
	report := &node.RecoveryReport{Archives: []node.ArchiveReport{
		{Epoch: 1, Generation: 2, IDs: []api.ID{{1}}},
		{Epoch: 2, Path: node.WrappedFile(2, held.RootID), Problem: "no archive of it was provided"},
	}}
	text := describeDependents([]journal.Entry{held, lost}, report, &report.Archives[0])
	if !strings.Contains(text, lost.Policy.String()) || strings.Contains(text, held.Policy.String()) {
		t.Errorf("got %q, want only the policy under root 3", text)
	}
	if err := unreadableArchives(report); err != nil {
		t.Errorf("wrapped roots that the enclave uses cause a warning: %v", err)
	}
}

func TestRunningNodeIsNotListedAsDestroyed(t *testing.T) {
	report := &node.RecoveryReport{Servers: []node.ReportedServer{{Slot: "b", ServerID: api.ID{3}, Alive: true}}}
	statement := &api.RecoveryStatement{Old: []api.OldServer{
		{Slot: "a", ServerID: api.ID{1}}, {Slot: "b", ServerID: api.ID{2}}, {Slot: "b", ServerID: api.ID{3}},
	}}
	want := []string{
		"DESTROYED: the processes that last served as a",
		"running, and will be stopped permanently: b",
		"restarted earlier, and no second process is left: b",
	}
	if got := describeFates(report, statement); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
