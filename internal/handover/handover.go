// Package handover is the format of api.Hold.Wrapped: the keys that a name had under an inline constraint. They are encrypted under the
// policy's key of the same name and purpose, in the version of the hold. So nodes store them and do not decrypt them.
package handover

import (
	"slices"

	"github.com/claviger/claviger/internal/canonical"
)

// Keys are the keys of one name.
type Keys struct {
	_           struct{} `cbor:",toarray"`
	From        [32]byte // SHA-256 of the constraint
	Current     uint64   // the generation that the name has
	Generations uint64   // that were handed over, from 1
	Purposes    []Purpose
}

// Purpose has all generations of one purpose, one after another, in AES-256-GCM.
type Purpose struct {
	_      struct{} `cbor:",toarray"`
	Name   string
	Sealed []byte
}

var codec = canonical.New(1024)

// Parse reads wrapped keys. The caller has bounded them.
func Parse(wrapped []byte) (*Keys, error) {
	k := new(Keys)
	if err := codec.Unmarshal(wrapped, k); err != nil {
		return nil, err
	}
	return k, nil
}

// Marshal is the reverse of Parse.
func (k *Keys) Marshal() ([]byte, error) { return codec.Marshal(k) }

// Find returns the place of a purpose, or -1.
func (k *Keys) Find(purpose string) int {
	return slices.IndexFunc(k.Purposes, func(p Purpose) bool { return p.Name == purpose })
}

// Extends reports whether a name gets the same keys from later as from earlier, and perhaps keys of more purposes.
func Extends(earlier, later []byte) bool {
	x, xerr := Parse(earlier)
	y, yerr := Parse(later)
	return xerr == nil && yerr == nil && x.Current == y.Current && x.begins(y)
}

func (k *Keys) begins(other *Keys) bool {
	return k.From == other.From && k.Generations == other.Generations &&
		slices.EqualFunc(k.Purposes, other.Purposes[:min(len(k.Purposes), len(other.Purposes))], func(p, q Purpose) bool { return p.Name == q.Name })
}

// SameKeys reports whether two wrapped values name the same keys. Only a holder of the policy's keys can compare the bytes.
func SameKeys(a, b []byte) bool {
	x, xerr := Parse(a)
	y, yerr := Parse(b)
	return xerr == nil && yerr == nil && len(x.Purposes) == len(y.Purposes) && x.begins(y)
}
