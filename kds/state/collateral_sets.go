package state

import "slices"

// collateralSets is the replicated collateral, sorted by key. A change copies the list, so older copies stay as they are. A
// snapshot therefore needs no copy.
type collateralSets []Collateral

func (s collateralSets) find(key CollateralKey) (at int, found bool) {
	return slices.BinarySearchFunc(s, key, func(c Collateral, k CollateralKey) int { return compareCollateralKeys(c.Key, k) })
}

func (s collateralSets) get(key CollateralKey) (Collateral, bool) {
	at, found := s.find(key)
	if !found {
		return Collateral{}, false
	}
	return s[at], true
}

func (s collateralSets) isCurrent(key CollateralKey, version uint64) bool {
	c, ok := s.get(key)
	return ok && c.Version == version
}

// withSet returns a copy in which c replaces the set with the same key, or is added.
func (s collateralSets) withSet(c Collateral) collateralSets {
	at, found := s.find(c.Key)
	if !found {
		return slices.Insert(slices.Clip(s), at, c)
	}
	s = slices.Clone(s)
	s[at] = c
	return s
}
