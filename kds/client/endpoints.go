package client

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
)

// endpoints are the addresses that a client knows, and how they have answered.
type endpoints struct {
	configured []string

	mu        sync.Mutex      // guards what follows
	members   []string        // as the cluster has named them last
	preferred string          // answered last, usually the leader
	mute      map[string]bool // the last attempt gave no answer; only configured endpoints and members
}

func newEndpoints(configured []string) *endpoints {
	return &endpoints{configured: slices.Clone(configured), mute: map[string]bool{}}
}

// order returns the endpoints for one call: the preferred one, the configured ones, then the other members. Each group is in random order,
// so that clients spread. Endpoints that gave no answer last time come last. Otherwise short calls would all end at the same silent one.
//
// Configured endpoints that gave no answer and are no members have probably been replaced. They are returned as spare.
func (e *endpoints) order() (list, spare []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	var last []string
	if e.preferred != "" {
		list = append(list, e.preferred)
	}
	learned := slices.DeleteFunc(slices.Clone(e.members), func(a string) bool { return slices.Contains(e.configured, a) })
	for _, group := range [][]string{e.configured, learned} {
		for _, i := range rand.Perm(len(group)) {
			switch a := group[i]; {
			case a == e.preferred:
			case !e.mute[a]:
				list = append(list, a)
			case len(e.members) == 0 || slices.Contains(e.members, a):
				last = append(last, a)
			default:
				spare = append(spare, a)
			}
		}
	}
	return append(list, last...), spare
}

// majority is more than half of the members, or of the configured endpoints while no members are known.
func (e *endpoints) majority() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return cmp.Or(len(e.members), len(e.configured))/2 + 1
}

// prefer begins the next calls with an endpoint that has answered.
func (e *endpoints) prefer(address string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.preferred = address
	delete(e.mute, address)
}

// putLast ends the next calls with an endpoint that has not answered.
func (e *endpoints) putLast(address string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.preferred == address {
		e.preferred = ""
	}
	if e.known(address) { // not every address that a node names
		e.mute[address] = true
	}
}

// setMembers replaces the members' addresses.
func (e *endpoints) setMembers(addresses []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.members = addresses
	maps.DeleteFunc(e.mute, func(a string, _ bool) bool { return !e.known(a) })
}

func (e *endpoints) known(address string) bool {
	return slices.Contains(e.configured, address) || slices.Contains(e.members, address)
}
