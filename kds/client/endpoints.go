package client

import (
	"cmp"
	"hash/maphash"
	"maps"
	"slices"
	"sync"

	"github.com/claviger/claviger/kds/api"
)

// A slot is a node's stable name in the cluster. A boot is one run of a node's process, and has its own server id.

// endpoints are the addresses that a client knows, and how they have answered.
type endpoints struct {
	configured []string
	seed       maphash.Seed // determines this client's order; see ranked

	mu         sync.Mutex        // guards the fields below
	members    []string          // from the cluster's last answer
	slots      int               // the number of distinct slots among these members; 0 if the addresses come from a file
	slotByBoot map[api.ID]string // the slot of each boot that has proved its membership
	preferred  string            // the endpoint in use, until it fails
	silent     map[string]bool   // true if the last attempt got no answer; holds only configured endpoints and members
	failback   failbackSchedule
}

func newEndpoints(configured []string) *endpoints {
	return &endpoints{
		configured: slices.Clone(configured),
		seed:       maphash.MakeSeed(),
		silent:     map[string]bool{},
		slotByBoot: map[api.ID]string{},
	}
}

// orderForCall returns the preferred endpoint, and then the others by their rank. Endpoints that gave no answer last time
// come at the end, so that calls with a short deadline do not all time out at the same silent endpoint.
//
// Among those, members come first, because a configured endpoint that is no member has probably been replaced.
func (e *endpoints) orderForCall() (list []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	var unanswered, replaced []string
	if e.preferred != "" {
		list = append(list, e.preferred)
	}
	for _, a := range e.ranked() {
		switch {
		case a == e.preferred: // already in the list
		case !e.silent[a]:
			list = append(list, a)
		case len(e.members) == 0 || slices.Contains(e.members, a):
			unanswered = append(unanswered, a)
		default:
			replaced = append(replaced, a)
		}
	}
	return slices.Concat(list, unanswered, replaced)
}

// majoritySize returns the size of a majority of the members. While no members are known, it counts the configured endpoints
// instead.
func (e *endpoints) majoritySize() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	nodes := cmp.Or(e.slots, len(e.members), len(e.configured)) // the first count that is known
	return nodes/2 + 1
}

// putFirst makes later calls begin with an endpoint that has answered.
func (e *endpoints) putFirst(address string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.preferred = address
	delete(e.silent, address)
}

// noteSuccess is like putFirst, but does not replace a preferred endpoint. If it did, a call that was in progress during a
// failback (the return to an endpoint of better rank) would undo the failback.
func (e *endpoints) noteSuccess(address string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.preferred = cmp.Or(e.preferred, address)
	delete(e.silent, address)
}

// putLast moves an endpoint that failed or was slow to the end of the order for later calls.
func (e *endpoints) putLast(address string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.preferred == address {
		e.preferred = ""
	}
	if e.isKnown(address) { // so that addresses named by nodes cannot fill the map
		e.silent[address] = true
	}
}

func (e *endpoints) setMembers(addresses []string, slots int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.members = addresses
	e.slots = slots
	maps.DeleteFunc(e.silent, func(a string, _ bool) bool { return !e.isKnown(a) })
}

func (e *endpoints) isKnown(address string) bool {
	return slices.Contains(e.configured, address) || slices.Contains(e.members, address)
}

// maxKnownBoots bounds slotByBoot. Each restart of a node adds a boot.
const maxKnownBoots = 1024

func (e *endpoints) noteSlot(boot api.ID, slot string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.slotByBoot) >= maxKnownBoots {
		clear(e.slotByBoot)
	}
	e.slotByBoot[boot] = slot
}

// slotOf returns the slot of a boot. It is empty if the boot was forgotten.
func (e *endpoints) slotOf(boot api.ID) string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.slotByBoot[boot]
}

// preferOther makes later calls begin with another endpoint than the one that answered last.
func (e *endpoints) preferOther() {
	e.mu.Lock()
	last := e.preferred
	e.mu.Unlock()
	e.putLast(last)
}
