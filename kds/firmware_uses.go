package kds

import (
	"maps"
	"sync"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
)

const (
	firmwareUseLifetime   = 30 * 24 * time.Hour // counted from the last release
	firmwareSweepInterval = time.Hour
	usesPerMachine        = 256 // so that a single machine cannot fill the table
)

// firmwareUses is a bounded table of the keys or policies that VMs have used on this node. A new entry never evicts an old one,
// because any genuine VM can ask for any number of keys. A full table reports that it is incomplete.
type firmwareUses struct {
	mu             sync.Mutex
	uses           map[api.ID]firmwareUse
	addedByMachine map[[32]byte]int // for each platform id, how many of the entries that machine has added
	lastFullAt     time.Time        // when an entry was last refused
	sweptAt        time.Time
}

type firmwareUse struct {
	name, purpose string // of a key
	tee           attest.TEE
	code          []byte // see attest.Claims.Code
	machine       [32]byte
	lastRelease   time.Time
}

// noteUse records a key release. For a known id it updates only the time, so the entry keeps the build and the machine of the
// first release.
func (t *firmwareUses) noteUse(id api.ID, name, purpose string, claims *attest.Claims, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.forgetOldUses(now)
	use, known := t.uses[id]
	if !known {
		machine := claims.Platform.ID()
		if len(t.uses) >= api.MaxFirmwareUses || t.addedByMachine[machine] >= usesPerMachine {
			t.lastFullAt = now
			return
		}
		if t.uses == nil {
			t.uses = map[api.ID]firmwareUse{}
			t.addedByMachine = map[[32]byte]int{}
		}
		t.addedByMachine[machine]++
		use = firmwareUse{name: name, purpose: purpose, tee: claims.TEE, code: claims.Code(), machine: machine}
	}
	use.lastRelease = now
	t.uses[id] = use
}

// forgetOldUses deletes expired entries, at most once per firmwareSweepInterval. The caller holds t.mu.
func (t *firmwareUses) forgetOldUses(now time.Time) {
	if now.Sub(t.sweptAt).Abs() < firmwareSweepInterval {
		return
	}
	t.sweptAt = now
	for id, use := range t.uses {
		if now.Sub(use.lastRelease) > firmwareUseLifetime {
			delete(t.uses, id)
			t.addedByMachine[use.machine]--
			if t.addedByMachine[use.machine] == 0 {
				delete(t.addedByMachine, use.machine)
			}
		}
	}
}

// count returns the number of uses. It also reports whether the table has refused a use within firmwareUseLifetime.
func (t *firmwareUses) count(now time.Time) (n int, incomplete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.forgetOldUses(now)
	return len(t.uses), !t.lastFullAt.IsZero() && now.Sub(t.lastFullAt) <= firmwareUseLifetime
}

func (t *firmwareUses) copyUses(now time.Time) map[api.ID]firmwareUse {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.forgetOldUses(now)
	return maps.Clone(t.uses)
}
