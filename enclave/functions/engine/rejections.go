package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/tetratelabs/wazero/api"
)

// Limits on the handling of asynchronous work that a function did not await.
const (
	maxRejections = 256    // unhandled rejections that are tracked with their reasons
	maxReported   = 8      // unhandled rejections that are logged with their reasons
	maxLeftover   = 10_000 // jobs that may run after the function's own promise has settled
)

// rejection is a promise that was rejected without a handler. It owns a QuickJS reference to each of the two values.
type rejection struct{ promise, reason value }

// rejections are the rejected promises of a call that have no handler yet.
type rejections struct {
	tracked   []rejection
	untracked int // number of further rejections, beyond maxRejections
}

// trackRejection is QuickJS's promise rejection tracker. QuickJS calls it when a promise is rejected without a handler,
// and again when that promise gets a handler.
func trackRejection(ctx context.Context, _ api.Module, stack []uint64) {
	st := stateOf(ctx)
	leave := st.enterHost()
	defer leave()
	js := stack[0]
	promise := stack[1]
	reason := stack[2]
	handled := uint32(stack[3]) != 0

	r := &st.rejected
	if !handled && len(r.tracked) == maxRejections {
		r.untracked++
		return
	}
	if !handled {
		r.tracked = append(r.tracked, rejection{
			promise: st.in.reenter(ctx, fnDupValue, js, promise),
			reason:  st.in.reenter(ctx, fnDupValue, js, reason),
		})
		return
	}
	if gone, ok := r.removePromise(promise); ok {
		st.in.reenter(ctx, fnFreeValue, js, gone.promise)
		st.in.reenter(ctx, fnFreeValue, js, gone.reason)
	}
}

// removePromise removes a promise that has been handled. If the promise was tracked, it returns its entry, and the caller
// then owns the entry's references.
func (r *rejections) removePromise(promise value) (rejection, bool) {
	for i, entry := range slices.Backward(r.tracked) { // most promises get their handler right after the rejection
		if entry.promise == promise {
			r.tracked = slices.Delete(r.tracked, i, i+1)
			return entry, true
		}
	}
	if r.untracked > 0 { // the count can be 0 here, because a promise from the snapshot was never counted
		r.untracked--
	}
	return rejection{}, false
}

// runLeftoverJobs runs the jobs that the function queued and did not await, because they are part of the call. It stops
// when the job queue is empty. Pending timers never fire.
func (st *callState) runLeftoverJobs(ctx context.Context, env *environment) error {
	for range maxLeftover {
		ran, err := st.runPendingJob(ctx, env)
		if errors.Is(err, errException) {
			err = st.explainFailure(ctx, env, err)
			if isScriptError(err) {
				st.logs.addNote("error", "thrown after the function had returned: "+exceptionText(err))
				continue
			}
		}
		if err != nil {
			return err
		}
		if !ran {
			if n := st.requests.countUnanswered(); n > 0 {
				st.logs.addNote("error", fmt.Sprintf("requests cancelled because the function returned before they finished: %d; await fetch", n))
			}
			return nil
		}
	}
	st.logs.addNote("error", "the function returned before its asynchronous work finished: await it")
	return nil
}

// logRejections logs the rejections that are still unhandled, and frees them. It describes the first maxReported of
// them, and only counts the rest.
func (st *callState) logRejections(ctx context.Context, env *environment) error {
	unhandled := st.rejected
	st.rejected = rejections{}
	for i, r := range unhandled.tracked {
		if i == maxReported {
			unhandled.untracked += len(unhandled.tracked) - i // count the entries from here on with those that have no description
		}
		if i < maxReported {
			err := st.describeThrown(ctx, env, r.reason)
			if !isScriptError(err) {
				return err
			}
			st.logs.addNote("error", "unhandled promise rejection: "+exceptionText(err))
		}
		for _, v := range []value{r.promise, r.reason} {
			if _, err := st.in.call(ctx, fnFreeValue, uint64(env.context), v); err != nil {
				return err
			}
		}
	}
	if unhandled.untracked > 0 {
		st.logs.addNote("error", fmt.Sprintf("%d more unhandled rejections", unhandled.untracked))
	}
	st.rejected = rejections{} // describing a reason can run script code, which may have added rejections
	return nil
}

func isScriptError(err error) bool {
	_, ok := errors.AsType[*ScriptError](err)
	return ok
}

// exceptionText formats an exception for a log line.
func exceptionText(err error) string {
	e, ok := errors.AsType[*ScriptError](err)
	if !ok {
		return err.Error()
	}
	return e.summaryLine()
}
