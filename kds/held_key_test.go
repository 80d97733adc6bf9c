package kds

import (
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

func TestOnlyAProtectedKeyComesWithAHold(t *testing.T) {
	t.Parallel()
	s := &Service{machine: new(state.Machine)}
	client := &bindingClient{workload: workload{condition: condition{policy: new(state.Policy)}}}
	live := api.LiveVersions{Generation: 2, Counter: 5, Retired: 1, Disabled: 2}
	pinAt := func(counter uint64) state.Holding {
		return state.Holding{Hold: state.Hold{Generation: 1, Counter: counter}}
	}
	usual := pinAt(3).Hold
	newest, pinned := api.HeldKey{Select: api.SelectNewest}, api.HeldKey{Select: api.SelectPinned}
	numbered := func(counter uint64) api.HeldKey { return api.HeldKey{Select: api.SelectNumbered, Counter: counter} }

	for name, tt := range map[string]struct {
		kind    string
		holding state.Holding
		key     api.HeldKey
		want    uint64 // the counter; 0 for no key
	}{
		"the newest":             {api.HolderProgram, pinAt(3), newest, 5},
		"the pinned":             {api.HolderProgram, pinAt(3), pinned, 3},
		"a numbered":             {api.HolderNamed, pinAt(3), numbered(4), 4},
		"no hold":                {api.HolderProgram, state.Holding{}, newest, 0},
		"a retired hold":         {api.HolderProgram, pinAt(1), newest, 0},
		"a disabled version":     {api.HolderProgram, pinAt(2), pinned, 0},
		"pinned to another":      {api.HolderProgram, pinAt(3), api.HeldKey{Select: api.SelectPinned, Counter: 4}, 0},
		"only a pin":             {api.HolderProgram, pinAt(3), numbered(3), 0},
		"below the named hold":   {api.HolderNamed, pinAt(4), numbered(3), 0},
		"a version that is lost": {api.HolderNamed, pinAt(4), numbered(6), 0},
		"unconfirmed":            {api.HolderProgram, state.Holding{Hold: usual, Unconfirmed: true}, newest, 0},
		"disputed":               {api.HolderProgram, state.Holding{Hold: usual, Stamp: api.HoldStamp{Disputed: true}}, pinned, 0},
		"a later generation":     {api.HolderProgram, state.Holding{Hold: state.Hold{Generation: 2, Counter: 3}}, pinned, 0},
		"handed over":            {api.HolderProgram, state.Holding{Hold: state.Hold{Generation: 1, Counter: 3, Wrapped: []byte{1}}}, pinned, 0},
	} {
		req := &api.HoldRequest{Holder: api.Holder{Kind: tt.kind, Name: "db"}, Key: &tt.key}
		reply := &api.HoldReply{Live: live, Hold: api.Hold{Generation: tt.holding.Hold.Generation, Counter: tt.holding.Hold.Counter}}
		var got uint64
		if key := s.heldKeyRequest(client, req, tt.holding, reply); key != nil {
			got = key.Version.Counter
		}
		if got != tt.want {
			t.Errorf("%s: got counter %d, want %d", name, got, tt.want)
		}
	}
}
