package node

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// waitingAge is how long a boot (one run of a joining node) counts as waiting after its last request. A joiner asks again
// after maxJoinWait, but may first try addresses that do not answer.
const waitingAge = 30 * time.Second

// waitingBoots are the boots that this leader has refused for a missing ticket (the operators' signed permission to join),
// one for each machine.
type waitingBoots struct {
	mu   sync.Mutex
	list []waitingBoot // guarded by mu; the newest request is last
}

type waitingBoot struct {
	api.WaitingNode
	askedAt time.Time
}

func (w *waitingBoots) recordRequest(boot api.WaitingNode, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.list = slices.DeleteFunc(w.list, func(b waitingBoot) bool { return b.PlatformID == boot.PlatformID })
	w.list = append(w.list, waitingBoot{boot, now})
	if len(w.list) > maxQueue {
		w.list = slices.Delete(w.list, 0, 1)
	}
}

// stillWaiting returns the boots that still wait for a ticket, sorted by slot.
func (w *waitingBoots) stillWaiting(view state.View, now time.Time) (list []api.WaitingNode) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, b := range w.list {
		// After a recovery, a boot may wait on the machine of a slot that no node has joined yet.
		admitted := slices.ContainsFunc(view.Members, func(m state.Member) bool {
			return m.PlatformID == b.PlatformID && (m.Slot == b.Slot || m.Admitted > 0)
		})
		if !admitted && now.Sub(b.askedAt) <= waitingAge {
			list = append(list, b.WaitingNode)
		}
	}
	slices.SortFunc(list, func(a, b api.WaitingNode) int {
		return cmp.Or(cmp.Compare(a.Slot, b.Slot), slices.Compare(a.PlatformID[:], b.PlatformID[:]))
	})
	return list
}
