package govern

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// MaxFloors is the maximum number of products whose minimum security versions are remembered for one policy.
const MaxFloors = 256

// Reasons why a document may not replace the previous one.
var (
	ErrFrozen  = errors.New("the policy is frozen: its document cannot be changed")
	ErrRatchet = errors.New("min_svn cannot be lowered: a revoked build stays revoked")
	ErrName    = errors.New("a policy cannot be renamed")
)

// Floor is the lowest security version that a policy allows for a product. It never falls.
type Floor struct {
	_       struct{} `cbor:",toarray"`
	Signer  string   // MRSIGNER, in hex
	Product uint16
	MinSVN  uint16
}

func compareFloors(a, b Floor) int {
	return cmp.Or(cmp.Compare(a.Signer, b.Signer), cmp.Compare(a.Product, b.Product))
}

// signerFloor returns the floor of an alternative that names a signer. For other alternatives it returns false. For
// SEV-SNP guests, Floor.Signer is the first signerDigits hex digits of the digest of the ID key.
func (a *Alternative) signerFloor() (f Floor, namesSigner bool) {
	const signerDigits = 64 // the length of MRSIGNER in hex
	if x := a.SNP; x != nil && len(x.IDKey) > signerDigits {
		return Floor{Signer: x.IDKey[:signerDigits], MinSVN: x.MinGuestSVN}, true
	}
	if x := a.SGX; x != nil && x.Signer != "" && x.Product != nil {
		return Floor{Signer: x.Signer, Product: *x.Product, MinSVN: x.MinSVN}, true
	}
	return f, false
}

// lowestFloors returns each product's lowest version over all alternatives, sorted.
func (d *Document) lowestFloors() (list []Floor) {
	for i := range d.Allow {
		f, namesSigner := d.Allow[i].signerFloor()
		if !namesSigner {
			continue
		}
		at, found := slices.BinarySearchFunc(list, f, compareFloors)
		if !found {
			list = slices.Insert(list, at, f)
		}
		list[at].MinSVN = min(list[at].MinSVN, f.MinSVN)
	}
	return list
}

// Follow checks that the document may replace the previous one, which is nil for a policy's first document. It takes the
// policy's floors, and returns the new ones. A product keeps its floor even if the document leaves it out, because a
// later document may name the product again.
func (d *Document) Follow(previous *Document, floors []Floor) ([]Floor, error) {
	if previous != nil && previous.Frozen {
		return nil, ErrFrozen
	}
	if previous != nil && previous.Policy != d.Policy {
		return nil, fmt.Errorf("%w: it is %s", ErrName, previous.Policy)
	}
	next := slices.Clone(floors)
	for _, f := range d.lowestFloors() {
		at, found := slices.BinarySearchFunc(next, f, compareFloors)
		switch {
		case !found:
			next = slices.Insert(next, at, f)
		case f.MinSVN < next[at].MinSVN:
			return nil, fmt.Errorf("%w: product %d of signer %s is at %d, the document says %d",
				ErrRatchet, f.Product, f.Signer, next[at].MinSVN, f.MinSVN)
		}
		next[at].MinSVN = f.MinSVN
	}
	if len(next) > MaxFloors {
		return nil, documentError("allow", "the policy has had %d products, which is the limit; create a new policy", MaxFloors)
	}
	return next, nil
}
