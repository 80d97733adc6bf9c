package registers

import (
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// At feature level 10, a backup can have more stores than fit into one statement. Repeating the command accepts the remaining ones.
func TestBackupsThatNeedSeveralStatements(t *testing.T) {
	t.Parallel()
	const stores = 2*api.MaxAcceptedStates + 3
	m := &backup.Manifest{App: "notes"}
	registers, indexOf := make([]api.RegisterCount, stores), map[api.ID]int{}
	for i := range stores {
		s := backup.Store{Register: fmt.Sprint("notes/store/", i), Version: 5, State: api.ID{byte(i >> 8), byte(i), 1}}
		m.Stores = append(m.Stores, s)
		registers[i].Version = 7
		registers[i].Confirmed = true
		indexOf[api.RegisterName(s.Register)] = i
	}
	registers[0].Version, registers[0].Holds = 5, true // this store has not changed since the backup
	for i, want := range []int{api.MaxAcceptedStates, api.MaxAcceptedStates, 2, 0} {
		behind := changedStores(m.Stores, registers, true)
		if len(behind) == 0 {
			if want != 0 {
				t.Errorf("statement %d: no stores are left, want %d", i+1, want)
			}
			break
		}
		a, err := acceptanceForLevel(state.LevelQuotas, m, behind, nil)
		if err != nil {
			t.Fatal(err)
		}
		list, err := api.OpenStates(a.States, a.Hash)
		if err != nil || len(list) != want || !strings.Contains(a.Says[0], fmt.Sprintf("for %d of %d stores", want, stores)) {
			t.Fatalf("statement %d accepts %d stores, want %d, %v: %s", i+1, len(list), want, err, a.Says[0])
		}
		for _, s := range list { // update the registers as the cluster would
			n := &registers[indexOf[s.Register]]
			n.Version, n.Holds = n.Version+1, s.State == m.Stores[indexOf[s.Register]].State
		}
	}
}

// A restored host waits for each rollback register whose state differs from the backup, so the command must offer each of them for
// acceptance. That includes a register that was confirmed at an earlier version after a recovery.
func TestEveryRegisterThatDiffersFromABackupCanBeAccepted(t *testing.T) {
	t.Parallel()
	m := &backup.Manifest{App: "notes"}
	var now []api.RegisterCount
	for _, c := range []struct {
		now  api.RegisterCount
		says string // empty: there is nothing to accept
	}{
		{api.RegisterCount{Confirmed: true, Version: 5, Holds: true}, ""},
		{api.RegisterCount{Version: 4}, ""}, // the store's receipt confirms it
		{api.RegisterCount{Confirmed: true}, "is empty"},
		{api.RegisterCount{Confirmed: true, Version: 4}, "discards version 4"},
		{api.RegisterCount{Confirmed: true, Version: 5}, "discards version 5"},
		{api.RegisterCount{Confirmed: true, Version: 6}, "discards its last change"},
	} {
		s := backup.Store{Register: fmt.Sprint("notes/store/", len(now)), Version: 5, State: api.ID{1}}
		m.Stores, now = append(m.Stores, s), append(now, c.now)
		behind := changedStores([]backup.Store{s}, []api.RegisterCount{c.now}, true)
		if len(behind) == 0 && c.says == "" {
			continue
		}
		if len(behind) != 1 || c.says == "" || !strings.HasPrefix(behind[0].describeLoss(), c.says) {
			t.Errorf("register %+v: changed stores = %+v, want the loss %q", c.now, behind, c.says)
		}
	}
	if behind := changedStores(m.Stores, now, false); len(behind) != 1 || behind[0].Version != 6 {
		t.Errorf("with nodes that do not compare states: changed stores = %+v, want only version 6", behind)
	}
	if behind := changedStores([]backup.Store{{Name: "without"}}, make([]api.RegisterCount, 1), true); len(behind) != 0 {
		t.Errorf("a store without a register: changed stores = %+v, want none", behind)
	}
}

// From feature level 11 on, one statement covers all stores. A shorter statement that already has signatures can still be completed.
func TestOneStatementForAllStores(t *testing.T) {
	t.Parallel()
	m := &backup.Manifest{Stores: make([]backup.Store, 3000)}
	behind := make([]Behind, len(m.Stores))
	for i := range behind {
		behind[i] = Behind{Register: fmt.Sprint("functions/store/", i), Version: 7, Lost: 2, state: api.ID{1}}
	}
	accepts := func(level uint64, want int, last string, begun ...api.ID) api.ID {
		t.Helper()
		a, err := acceptanceForLevel(level, m, behind, begun)
		if err != nil {
			t.Fatal(err)
		}
		list, err := api.OpenStates(a.States, a.Hash)
		if err != nil || len(list) != want || len(a.Says) < want || !strings.Contains(a.Says[len(a.Says)-1], last) {
			t.Errorf("level %d: %d stores, want %d, %v: %s", level, len(list), want, err, a.Says[len(a.Says)-1])
		}
		return a.Hash
	}
	short := accepts(state.LevelQuotas, api.MaxAcceptedStates, "From level 11 on, after an update of all nodes")
	long := accepts(state.LevelLongLists, 3000, "6000 changes are permanently lost", api.ID{9})
	accepts(state.LevelLongLists, api.MaxAcceptedStates, "2488 stores are left", short)
	accepts(state.LevelLongLists, 3000, "in total, 3000 stores", short, long)
	if api.MaxLongList < state.MaxRegistersOf {
		t.Errorf("a policy can have %d registers, but a statement lists only %d", state.MaxRegistersOf, api.MaxLongList)
	}
	m.Left = make([]backup.Left, 2) // signers must be warned of stores that the backup omits
	accepts(state.LevelLongLists, 3000, "2 stores are NOT in this backup")
}

func TestRetiredOrDisabledAppKeysAreReported(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		keys *backup.AppKeys
		live api.LiveVersions
		want string
	}{
		"all live":                      {&backup.AppKeys{Oldest: 1}, api.LiveVersions{}, ""},
		"moved":                         {&backup.AppKeys{Oldest: 2}, api.LiveVersions{Retired: 1}, ""},
		"retired":                       {&backup.AppKeys{Oldest: 1}, api.LiveVersions{Retired: 1}, "needs version 1, which is retired"},
		"disabled":                      {&backup.AppKeys{Oldest: 2}, api.LiveVersions{Retired: 1, Disabled: 2}, "'claviger key enable 91'"},
		"an earlier release":            {nil, api.LiveVersions{}, ""},
		"an earlier release, a retired": {nil, api.LiveVersions{Retired: 1}, "may need version 1"},
	} {
		got := describeAppKeyProblem(&backup.Manifest{Constraint: "POLICY:91", AppKeys: c.keys}, c.live)
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: problem = %q, want %q", name, got, c.want)
		}
	}
}
