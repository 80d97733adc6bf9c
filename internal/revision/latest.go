package revision

import (
	"math"
	"reflect"
	"sync"
)

var (
	valueType = reflect.TypeFor[Value]()
	latestOf  sync.Map // by reflect.Type: uint64
)

// Knows reports whether a reader understands all that a value of v's type can hold.
func Knows(reader uint64, v any) bool {
	t := reflect.TypeOf(v)
	return t == nil || latest(t) <= reader
}

// latest returns a revision that understands every value of a type. It is MaxUint64 where that depends on the value.
func latest(t reflect.Type) uint64 {
	if known, ok := latestOf.Load(t); ok {
		return known.(uint64)
	}
	found := latestIn(t, map[reflect.Type]bool{})
	latestOf.Store(t, found)
	return found
}

// latestIn is latest for a part of a type. Types that contain themselves are seen once.
func latestIn(t reflect.Type, seen map[reflect.Type]bool) uint64 {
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
		return latestIn(t.Elem(), seen)
	case reflect.Struct:
		for f := range t.Fields() {
			if f.IsExported() {
				newest = max(newest, TagOf(f).Since, latestIn(f.Type, seen))
			}
		}
	}
	return newest
}
