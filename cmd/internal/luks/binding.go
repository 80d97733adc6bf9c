//go:build linux

package luks

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/claviger/claviger/internal/strictjson"
	"github.com/claviger/claviger/kds/api"
)

// tokenType is the type of the LUKS2 tokens that this package writes.
const tokenType = "claviger"

// tokenFormat is the version of a token's content.
const tokenFormat = 1

// ErrNoBinding means that another tool formatted the volume: it has no token that names a key of the cluster.
var ErrNoBinding = errors.New("this LUKS2 volume has no Claviger key slot: it was not formatted by 'claviger disk'")

// ErrLater means that a later release of Claviger formatted the volume.
var ErrLater = errors.New("this disk was made by a later release of Claviger: update this program")

// Binding identifies the cluster key that opens a volume. It is untrusted, because the host can write it.
type Binding struct {
	ClusterID  api.ID      `json:"cluster_id"`
	Constraint string      `json:"constraint"`
	Name       string      `json:"name"`
	Purpose    string      `json:"purpose"`
	Version    api.Version `json:"version"`
	// Unfinished is true from Format until Volume.Finish. Such a volume contains no data yet.
	Unfinished bool `json:"unfinished,omitempty"`
}

// token is a Binding as the header stores it. LUKS2 requires the members type and keyslots.
type token struct {
	Type     string   `json:"type"`
	Keyslots []string `json:"keyslots"`
	Format   int      `json:"format"`
	Binding
}

// Slot is a key slot that a key of a cluster opens.
type Slot struct {
	Binding
	slot, token string // the numbers of the key slot and of its token, as the metadata spells them
}

// boundSlots returns the slots that are bound to cluster keys, the newest key version first. It ignores the tokens and
// slots of other tools.
func (m *metadata) boundSlots() ([]Slot, error) {
	var all []Slot
	for _, name := range slices.Sorted(maps.Keys(m.Tokens)) {
		var kind struct {
			Type   string `json:"type"`
			Format int    `json:"format"`
		}
		if err := strictjson.DecodeOpen(m.Tokens[name], maxJSONDepth, &kind); err != nil {
			return nil, fmt.Errorf("%w: token %.10s: %w", ErrHeader, name, err)
		}
		if kind.Type != tokenType {
			continue
		}
		if kind.Format > tokenFormat {
			return nil, ErrLater
		}
		var t token
		if err := strictjson.Decode(m.Tokens[name], maxJSONDepth, &t); err != nil {
			return nil, fmt.Errorf("%w: token %.10s: %w", ErrHeader, name, err)
		}
		if len(t.Keyslots) != 1 || m.Keyslots[t.Keyslots[0]].Type == "" { // an empty type means that there is no such slot
			continue // its slot was removed by a change that was then interrupted
		}
		if err := errors.Join(t.check(), m.Keyslots[t.Keyslots[0]].KDF.checkCost()); err != nil {
			return nil, fmt.Errorf("%w: token %.10s: %w", ErrHeader, name, err)
		}
		all = append(all, Slot{Binding: t.Binding, slot: t.Keyslots[0], token: name})
	}
	if len(all) == 0 {
		return nil, ErrNoBinding
	}
	slices.SortStableFunc(all, func(a, b Slot) int { return compareVersions(b.Version, a.Version) })
	return all, nil
}

// check refuses a binding that is not a valid key request. It also refuses control characters in the constraint: commands
// print it, and extra lines could mislead the reader.
func (b *Binding) check() error {
	if strings.ContainsFunc(b.Constraint, unicode.IsControl) {
		return errors.New("its constraint has control characters")
	}
	return (&api.KeyRequest{Constraint: b.Constraint, Name: b.Name, Purpose: b.Purpose}).Check()
}

// compareVersions orders key versions by generation and then by counter. The result is positive if a is newer than b.
func compareVersions(a, b api.Version) int {
	if a.Generation != b.Generation {
		return cmp.Compare(a.Generation, b.Generation)
	}
	return cmp.Compare(a.Counter, b.Counter)
}
