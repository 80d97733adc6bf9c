package wire

import (
	"errors"
	"math/bits"
)

// Errors for which a host sends no encrypted reply. The request has not run.
var (
	// ErrCannotOpen means that a request was not encrypted to this runtime, or not for the project, function and code that
	// came with it in the clear.
	ErrCannotOpen = errors.New("functions: the request cannot be decrypted: it was altered, or encrypted for another function, project, code, runtime or key, such as a retired key")
	// ErrUnreached means that the host cannot find out what the newest state is.
	ErrUnreached = errors.New("this function host cannot reach its database or the cluster; try again")
)

// RoundUp returns the smallest power of two that is at least n. Sizes and durations are rounded like this before the
// untrusted host learns them.
func RoundUp(n int64) int64 {
	if n <= 1 {
		return 1
	}
	return 1 << min(62, bits.Len64(uint64(n-1)))
}
