package kds

import (
	"maps"
	"sync"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
)

const (
	firmwareMemory = 30 * 24 * time.Hour // after its last release, a use is forgotten
	firmwareSweep  = time.Hour           // between two looks for such uses
	usesPerMachine = 256                 // so that one stranger's machine cannot fill the table
)

// firmwareUses is a bounded table of keys, or of policies, that VMs have got from this node. A new entry never pushes an old one out,
// because any genuine VM can make up keys. If there is no room, the table says that it is incomplete.
type firmwareUses struct {
	mu       sync.Mutex
	uses     map[api.ID]firmwareUse
	machines map[[32]byte]int // entries that each machine has added
	refused  time.Time        // when an entry last found no room
	swept    time.Time
}

type firmwareUse struct {
	name, purpose string // of a key
	tee           attest.TEE
	code          []byte // see attest.Claims.Code
	machine       [32]byte
	last          time.Time
}

// note records a release. The first build and machine stay in the entry.
func (t *firmwareUses) note(id api.ID, name, purpose string, claims *attest.Claims, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sweep(now)
	use, known := t.uses[id]
	if !known {
		machine := claims.Platform.ID()
		if len(t.uses) >= api.MaxFirmwareUses || t.machines[machine] >= usesPerMachine {
			t.refused = now
			return
		}
		if t.uses == nil {
			t.uses, t.machines = map[api.ID]firmwareUse{}, map[[32]byte]int{}
		}
		t.machines[machine]++
		use = firmwareUse{name: name, purpose: purpose, tee: claims.TEE, code: claims.Code(), machine: machine}
	}
	use.last = now
	t.uses[id] = use
}

// sweep forgets old uses. The caller holds t.mu.
func (t *firmwareUses) sweep(now time.Time) {
	if now.Sub(t.swept).Abs() < firmwareSweep {
		return
	}
	t.swept = now
	for id, use := range t.uses {
		if now.Sub(use.last) > firmwareMemory {
			delete(t.uses, id)
			if t.machines[use.machine]--; t.machines[use.machine] == 0 {
				delete(t.machines, use.machine)
			}
		}
	}
}

// count returns the number of uses, and whether some are missing that would not be forgotten yet.
func (t *firmwareUses) count(now time.Time) (n int, incomplete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sweep(now)
	return len(t.uses), !t.refused.IsZero() && now.Sub(t.refused) <= firmwareMemory
}

// all returns a copy of the uses.
func (t *firmwareUses) all(now time.Time) map[api.ID]firmwareUse {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sweep(now)
	return maps.Clone(t.uses)
}
