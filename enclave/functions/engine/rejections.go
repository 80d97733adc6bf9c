package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/tetratelabs/wazero/api"
)

// Bounds on what a call is told of promises that were rejected and that nobody awaited.
const (
	maxRejections = 256    // kept with their reasons
	maxReported   = 8      // told with their reasons
	maxLeftover   = 10_000 // jobs that run after the function's own promise is settled
)

// rejection is a promise that was rejected without a handler. The state holds a reference to both values.
type rejection struct{ promise, reason value }

// rejections are those that have no handler yet.
type rejections struct {
	kept []rejection
	more int // others, of which only the number is known
}

// trackRejection is told by the JavaScript engine of each promise that is rejected without a handler, and again when it
// gets one.
func trackRejection(ctx context.Context, _ api.Module, stack []uint64) {
	st := stateOf(ctx)
	leave := st.enterHost()
	defer leave()
	js, promise, reason, handled := stack[0], stack[1], stack[2], uint32(stack[3]) != 0
	r := &st.rejected
	if !handled && len(r.kept) == maxRejections {
		r.more++
		return
	}
	if !handled {
		r.kept = append(r.kept, rejection{st.in.reenter(ctx, fnDupValue, js, promise), st.in.reenter(ctx, fnDupValue, js, reason)})
		return
	}
	if gone, ok := r.forget(promise); ok {
		st.in.reenter(ctx, fnFreeValue, js, gone.promise)
		st.in.reenter(ctx, fnFreeValue, js, gone.reason)
	}
}

// forget removes a promise. It returns what was kept of it, whose values the caller owns.
func (r *rejections) forget(promise value) (rejection, bool) {
	for i, k := range slices.Backward(r.kept) { // most get their handlers at once
		if k.promise == promise {
			r.kept = slices.Delete(r.kept, i, i+1)
			return k, true
		}
	}
	if r.more > 0 { // a promise of the snapshot was not counted here
		r.more--
	}
	return rejection{}, false
}

// finish runs the work that the function began and did not await, as far as it goes on by itself: it belongs to the call.
// Timers that are still waiting never run.
func (st *state) finish(ctx context.Context, env *environment) error {
	for range maxLeftover {
		ran, err := st.job(ctx, env)
		if errors.Is(err, errException) {
			if err = st.explain(ctx, env, err); isScriptError(err) {
				st.logs.note("error", "thrown after the function had returned: "+text(err))
				continue
			}
		}
		if n := st.out.unanswered(); err == nil && !ran && n > 0 {
			st.logs.note("error", fmt.Sprintf("requests cancelled because the function returned before they finished: %d; await fetch", n))
		}
		if err != nil || !ran {
			return err
		}
	}
	st.logs.note("error", "the function returned before its asynchronous work finished: await it")
	return nil
}

// report writes the rejections that are left into the log.
func (st *state) report(ctx context.Context, env *environment) error {
	left := st.rejected
	st.rejected = rejections{}
	for i, r := range left.kept {
		if i == maxReported {
			left.more += len(left.kept) - i
		}
		if i < maxReported {
			err := st.thrown(ctx, env, r.reason)
			if !isScriptError(err) {
				return err
			}
			st.logs.note("error", "unhandled promise rejection: "+text(err))
		}
		for _, v := range []value{r.promise, r.reason} {
			if _, err := st.in.call(ctx, fnFreeValue, uint64(env.context), v); err != nil {
				return err
			}
		}
	}
	if left.more > 0 {
		st.logs.note("error", fmt.Sprintf("%d more unhandled rejections", left.more))
	}
	st.rejected = rejections{} // describing a reason may run the script's code
	return nil
}

func isScriptError(err error) bool {
	_, ok := errors.AsType[*ScriptError](err)
	return ok
}

// text is what a log line says of an exception.
func text(err error) string {
	e, ok := errors.AsType[*ScriptError](err)
	if !ok {
		return err.Error()
	}
	return e.describe()
}
