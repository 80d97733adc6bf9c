package wire

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"time"
)

// CallerKeySize is the size of a caller's key, in bytes.
const CallerKeySize = 32

// Developer is the name of the only caller whose replies include the function's log and the stack of an exception.
const Developer = "developer"

// maxCallerLimit is the largest value of Caller.PerMinute and Caller.AtOnce.
const maxCallerLimit = 1_000_000

// Caller is an entry in a project's list of authorized callers. A project with such a list refuses all other callers.
type Caller struct {
	Name      string    // 1 to MaxName bytes; functions can read it
	Key       [32]byte  // the HashCallerKey of CallerKeySize random bytes, which only the caller knows
	Functions []string  // the functions that it may call; an empty list allows all
	PerMinute int       // how many calls it may make in a minute; 0 sets no limit for this caller
	AtOnce    int       // how many calls it may have in flight; 0 sets no limit for this caller
	Until     time.Time // the expiry in whole seconds, or zero for none. The untrusted host controls the clock
}

// HashCallerKey returns the hash that represents a caller's key in Settings.
func HashCallerKey(key []byte) [32]byte { return sha256.Sum256(key) }

// callerDocument is the JSON form of a Caller.
type callerDocument struct {
	Name      string   `json:"name"`
	Key       string   `json:"key"`
	Functions []string `json:"functions,omitempty"`
	PerMinute int      `json:"per_minute,omitempty"`
	AtOnce    int      `json:"at_once,omitempty"`
	Until     int64    `json:"until,omitempty"`
}

func callerDocuments(list []Caller) (docs []callerDocument) {
	for _, c := range list {
		doc := callerDocument{
			Name:      c.Name,
			Key:       hex.EncodeToString(c.Key[:]),
			Functions: slices.Sorted(slices.Values(c.Functions)),
			PerMinute: c.PerMinute,
			AtOnce:    c.AtOnce,
		}
		if !c.Until.IsZero() {
			doc.Until = c.Until.Unix()
		}
		docs = append(docs, doc)
	}
	return docs
}

func (d callerDocument) toCaller() (Caller, error) {
	key, err := parseHash(d.Key)
	c := Caller{Name: d.Name, Key: key, Functions: d.Functions, PerMinute: d.PerMinute, AtOnce: d.AtOnce}
	if d.Until != 0 {
		c.Until = time.Unix(d.Until, 0)
	}
	return c, err
}

func checkCallers(list []Caller) error {
	keys := map[[32]byte]bool{}
	names := map[string]bool{}
	for _, c := range list {
		switch {
		case len(c.Name) == 0 || len(c.Name) > MaxName:
			return fmt.Errorf("%w: a caller's name must have 1 to %d bytes", ErrFormat, MaxName)
		case names[c.Name]:
			return fmt.Errorf("%w: two callers are called %q", ErrFormat, c.Name)
		case c.Key == [32]byte{} || keys[c.Key]:
			return fmt.Errorf("%w: caller %q needs a key of its own", ErrFormat, c.Name)
		case c.PerMinute < 0 || c.PerMinute > maxCallerLimit || c.AtOnce < 0 || c.AtOnce > maxCallerLimit:
			return fmt.Errorf("%w: caller %q: a limit must be a number of calls up to one million", ErrFormat, c.Name)
		case !c.Until.IsZero() && (c.Until.Unix() <= 0 || c.Until.Nanosecond() != 0):
			return fmt.Errorf("%w: caller %q: until must be a time after 1970, in whole seconds", ErrFormat, c.Name)
		}
		for _, f := range c.Functions {
			if err := CheckFunction(f); err != nil {
				return fmt.Errorf("caller %q: %w", c.Name, err)
			}
		}
		keys[c.Key] = true
		names[c.Name] = true
	}
	return nil
}
