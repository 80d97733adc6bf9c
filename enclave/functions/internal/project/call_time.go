package project

import (
	"context"
	"time"
)

// callTimeout is the time that a call may spend waiting, in addition to its run time: for a free engine instance, for the
// project's write lock, and for the cluster.
const callTimeout = time.Minute

// CallTime returns the timeout of a whole call, which applies until the call's first fetch. It includes the largest time
// limit twice, because a call may have to wait for an equally long call before it.
func (c *Config) CallTime() time.Duration { return callTimeout + 2*c.Largest.Time }

type callTimerKey struct{}

// WithCallTime returns a context that is cancelled after CallTime, unless extendCallTime extends it.
func (c *Config) WithCallTime(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, end := context.WithCancelCause(ctx)
	timer := time.AfterFunc(c.CallTime(), func() { end(context.DeadlineExceeded) })
	return context.WithValue(ctx, callTimerKey{}, timer), func() {
		timer.Stop()
		end(nil)
	}
}

// extendCallTime extends the timeout of a context from WithCallTime. It is used at a call's first fetch, after which
// the call cannot be rerun. The new timeout is long enough to wait for all other calls on the host, if each of them
// runs for the project's time limit.
func (c *Config) extendCallTime(ctx context.Context, limit time.Duration) {
	if timer, ok := ctx.Value(callTimerKey{}).(*time.Timer); ok && timer.Stop() {
		timer.Reset(c.CallTime() + time.Duration(c.MaxCalls)*limit)
	}
}
