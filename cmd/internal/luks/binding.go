//go:build linux

package luks

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/claviger/claviger/internal/strictjson"
	"github.com/claviger/claviger/kds/api"
)

// tokenType marks the tokens of this package.
const tokenType = "claviger"

// tokenFormat is the version of a token's content.
const tokenFormat = 1

// ErrNoBinding says that a volume was made by somebody else: no token says which of the cluster's keys opens it.
var ErrNoBinding = errors.New("this LUKS2 volume has no Claviger key slot: it was not formatted by 'claviger disk'")

// ErrLater says that a later release has made a volume.
var ErrLater = errors.New("this disk was made by a later release of Claviger: update this program")

// Binding says which key opens a volume. The host can write it.
type Binding struct {
	ClusterID  api.ID      `json:"cluster_id"`
	Constraint string      `json:"constraint"`
	Name       string      `json:"name"`
	Purpose    string      `json:"purpose"`
	Version    api.Version `json:"version"`
	// Unfinished is true until a new volume has been opened for the first time. Nobody has written anything to it.
	Unfinished bool `json:"unfinished,omitempty"`
}

// token is a Binding in its form in the header. LUKS2 wants type and keyslots.
type token struct {
	Type     string   `json:"type"`
	Keyslots []string `json:"keyslots"`
	Format   int      `json:"format"`
	Binding
}

// Slot is a key slot that a key of a cluster opens.
type Slot struct {
	Binding
	slot, token string
}

// slots lists the slots that keys of clusters open, the newest version first. Other tokens and slots are other people's.
func (m *metadata) slots() ([]Slot, error) {
	var all []Slot
	for _, name := range slices.Sorted(maps.Keys(m.Tokens)) {
		var kind struct {
			Type   string `json:"type"`
			Format int    `json:"format"`
		}
		if err := strictjson.DecodeOpen(m.Tokens[name], depth, &kind); err != nil {
			return nil, fmt.Errorf("%w: token %.10s: %w", ErrHeader, name, err)
		}
		if kind.Type != tokenType {
			continue
		}
		if kind.Format > tokenFormat {
			return nil, ErrLater
		}
		var t token
		if err := strictjson.Decode(m.Tokens[name], depth, &t); err != nil {
			return nil, fmt.Errorf("%w: token %.10s: %w", ErrHeader, name, err)
		}
		if len(t.Keyslots) != 1 || m.Keyslots[t.Keyslots[0]].Type == "" {
			continue // its slot is gone: a change was interrupted
		}
		if err := errors.Join(t.check(), m.Keyslots[t.Keyslots[0]].KDF.quick()); err != nil {
			return nil, fmt.Errorf("%w: token %.10s: %w", ErrHeader, name, err)
		}
		all = append(all, Slot{Binding: t.Binding, slot: t.Keyslots[0], token: name})
	}
	if len(all) == 0 {
		return nil, ErrNoBinding
	}
	slices.SortStableFunc(all, func(a, b Slot) int { return newer(b.Version, a.Version) })
	return all, nil
}

// check refuses text that no key has. People read it, and more lines could say something else.
func (b *Binding) check() error {
	if strings.ContainsFunc(b.Constraint, unicode.IsControl) {
		return errors.New("its constraint has control characters")
	}
	return (&api.KeyRequest{Constraint: b.Constraint, Name: b.Name, Purpose: b.Purpose}).Check()
}

// newer compares versions: more than zero if a is newer than b.
func newer(a, b api.Version) int {
	if a.Generation != b.Generation {
		return 2*btoi(a.Generation > b.Generation) - 1
	}
	return btoi(a.Counter > b.Counter) - btoi(a.Counter < b.Counter)
}

func btoi(b bool) int {
	if b {
		return 1
	}
	return 0
}
