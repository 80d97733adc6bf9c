package persist

import "fmt"

// Hard limits, which are also the defaults of [Limits].
const (
	MaxKey   = 1<<10 + 64 // bytes in a key: 1 KiB plus space for the caller's prefix; keys must not be empty
	MaxValue = 1 << 20    // bytes in a value; values may be empty
	MaxTxn   = 16 << 20   // encoded bytes in one transaction
	MaxData  = 64 << 30   // accounted bytes in one store
	maxName  = 128        // characters in a store's name

	entryCost = 96 // accounted overhead per entry, in addition to its key and value

	maxHeld = 256 << 20 // approximate bytes of modified pages that one transaction keeps in memory
)

// Limits lowers the hard limits for one Map. A field that is zero or above the hard limit selects the hard limit. The
// limits apply to new changes, not to data that is already stored.
type Limits struct {
	Key, Value, Txn int   // bytes
	Store           int64 // bytes of all keys and values, plus 96 for each entry
}

func (l Limits) withDefaults() Limits {
	return Limits{
		Key:   clampLimit(l.Key, MaxKey),
		Value: clampLimit(l.Value, MaxValue),
		Txn:   clampLimit(l.Txn, MaxTxn),
		Store: clampLimit(l.Store, MaxData),
	}
}

func clampLimit[T int | int64](asked, hard T) T {
	if asked <= 0 {
		return hard
	}
	return min(asked, hard)
}

// checkName accepts only names that are valid as a plain file name on every system.
func checkName(name string) error {
	if len(name) == 0 || len(name) > maxName {
		return fmt.Errorf("%w: Name needs 1 to %d characters", ErrOptions, maxName)
	}
	for _, c := range []byte(name) {
		isLetter := 'a' <= c && c <= 'z'
		isDigit := '0' <= c && c <= '9'
		if !isLetter && !isDigit && c != '-' && c != '_' {
			return fmt.Errorf("%w: Name may hold a-z, 0-9, - and _ only", ErrOptions)
		}
	}
	return nil
}
