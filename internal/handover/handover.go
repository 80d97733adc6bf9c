// Package handover defines the format of api.Hold.Wrapped. In a handover, a key name moves from an inline constraint to a policy,
// and keeps the keys that it had under the constraint. An api.Hold records which version of a policy's keys a key name needs.
//
// The handed-over keys are encrypted under the policy's key with the same name and purpose, in that version. So nodes store them
// without decrypting them.
package handover

import (
	"slices"

	"github.com/claviger/claviger/internal/canonical"
)

// Keys holds the keys that were handed over for one key name.
type Keys struct {
	_           struct{} `cbor:",toarray"`
	From        [32]byte // SHA-256 of the constraint
	Current     uint64   // the name's current generation
	Generations uint64   // generations 1 to Generations were handed over
	Purposes    []Purpose
}

// Purpose holds the keys of all generations for one purpose. They are concatenated, and encrypted with AES-256-GCM.
type Purpose struct {
	_      struct{} `cbor:",toarray"`
	Name   string
	Sealed []byte
}

var codec = canonical.New(1024)

// Parse decodes wrapped keys. The caller must have limited their size.
func Parse(wrapped []byte) (*Keys, error) {
	k := new(Keys)
	if err := codec.Unmarshal(wrapped, k); err != nil {
		return nil, err
	}
	return k, nil
}

// Marshal is the reverse of Parse.
func (k *Keys) Marshal() ([]byte, error) { return codec.Marshal(k) }

// Find returns the index of a purpose in k.Purposes, or -1.
func (k *Keys) Find(purpose string) int {
	return slices.IndexFunc(k.Purposes, func(p Purpose) bool { return p.Name == purpose })
}

// Extends reports whether newWrapped describes the same keys as oldWrapped, possibly with keys for more purposes.
func Extends(oldWrapped, newWrapped []byte) bool {
	x, xerr := Parse(oldWrapped)
	y, yerr := Parse(newWrapped)
	if xerr != nil || yerr != nil {
		return false
	}
	return x.Current == y.Current && x.isPrefixOf(y)
}

// isPrefixOf reports whether other has the same constraint and generations as k, and its purposes begin with those of k.
func (k *Keys) isPrefixOf(other *Keys) bool {
	if k.From != other.From || k.Generations != other.Generations || len(k.Purposes) > len(other.Purposes) {
		return false
	}
	sameName := func(p, q Purpose) bool { return p.Name == q.Name }
	return slices.EqualFunc(k.Purposes, other.Purposes[:len(k.Purposes)], sameName)
}

// SameKeys reports whether two wrapped values describe the same keys. It compares only the descriptions, because comparing the keys
// themselves would need the policy's keys.
func SameKeys(a, b []byte) bool {
	x, xerr := Parse(a)
	y, yerr := Parse(b)
	if xerr != nil || yerr != nil {
		return false
	}
	return len(x.Purposes) == len(y.Purposes) && x.isPrefixOf(y)
}
