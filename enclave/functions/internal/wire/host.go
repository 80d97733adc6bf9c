package wire

import (
	"errors"
	"math/bits"
)

// Errors of a host that have no sealed reply. The request has not run.
var (
	// ErrCannotOpen says that a request is not sealed to this runtime, or not for the names that came with it.
	ErrCannotOpen = errors.New("functions: the request cannot be decrypted: it was altered, or encrypted for another function, project, code, runtime or key, such as a retired key")
	// ErrUnreached says that the host cannot find out what the newest state is.
	ErrUnreached = errors.New("this function host cannot reach its database or the cluster; try again")
)

// RoundUp returns the least power of two that is n or more. The machine's host learns sizes and times only in these steps.
func RoundUp(n int64) int64 {
	if n <= 1 {
		return 1
	}
	return 1 << min(62, bits.Len64(uint64(n-1)))
}
