package revision

import (
	"math"
	"reflect"
	"sync"
)

var (
	valueType    = reflect.TypeFor[Value]()
	latestByType sync.Map // caches latestRevision: reflect.Type to uint64
)

// Knows reports whether a reader of the given revision understands every possible value of v's type.
func Knows(reader uint64, v any) bool {
	t := reflect.TypeOf(v)
	return t == nil || latestRevision(t) <= reader
}

// latestRevision returns the revision that a reader needs to understand every value of a type. It returns MaxUint64 if the
// answer depends on the value.
func latestRevision(t reflect.Type) uint64 {
	if known, ok := latestByType.Load(t); ok {
		return known.(uint64)
	}
	found := computeLatestRevision(t, map[reflect.Type]bool{})
	latestByType.Store(t, found)
	return found
}

// computeLatestRevision implements latestRevision without the cache. It skips types that it has already seen, so that it
// terminates for recursive types.
func computeLatestRevision(t reflect.Type, seen map[reflect.Type]bool) uint64 {
	if t.Implements(valueType) || t.Kind() == reflect.Interface {
		return math.MaxUint64
	}
	if seen[t] {
		return 1
	}
	seen[t] = true
	newest := uint64(1)
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return computeLatestRevision(t.Elem(), seen)
	case reflect.Struct:
		for f := range t.Fields() {
			if f.IsExported() {
				newest = max(newest, TagOf(f).Since, computeLatestRevision(f.Type, seen))
			}
		}
	}
	return newest
}
