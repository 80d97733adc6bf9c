package state

import (
	"context"
	"fmt"
)

// Submit commits an encoded entry through Raft. It returns the index and the result of Apply. After an error, it is
// unknown whether the entry was committed.
type Submit func(ctx context.Context, entry []byte) (index uint64, result any, err error)

// Commit submits an entry and returns its result. T is the result type of that kind of entry. The error is a *Rejected if Apply
// refused the entry. It matches ErrHalted if the state machine has stopped. Errors of the Submit function are returned as they are.
func Commit[T any](ctx context.Context, submit Submit, e Entry) (T, error) {
	var none T
	raw, err := Encode(e)
	if err != nil {
		return none, err
	}
	_, result, err := submit(ctx, raw)
	if err != nil {
		return none, err
	}
	switch result := result.(type) {
	case T:
		return result, nil
	case error:
		return none, result
	}
	return none, fmt.Errorf("state: the replication returned %T for %T", result, e)
}
