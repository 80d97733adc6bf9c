// Package pause waits for some time, or until a context ends.
package pause

import (
	"context"
	"math/rand/v2"
	"time"
)

// For waits for the duration d, or until ctx ends. It returns ctx.Err().
func For(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// Backoff is like For, but waits for a random time. The upper bound starts at 1 ms and doubles with each try, up to 50 ms.
func Backoff(ctx context.Context, try int) error {
	doubled := time.Millisecond << min(try, 6) // limiting the shift prevents an overflow
	return For(ctx, rand.N(min(doubled, 50*time.Millisecond)))
}
