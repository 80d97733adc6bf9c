package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
)

// Flags of JS_Eval (quickjs.h).
const (
	evalGlobal      = 0
	evalModule      = 1
	evalCompileOnly = 1 << 5
)

// States of a promise (JSPromiseStateEnum).
const (
	promisePending   = 0
	promiseFulfilled = 1
	promiseRejected  = 2
)

// errException says that a JavaScript exception is pending in the context.
var errException = errors.New("engine: exception pending")

// eval evaluates source text in the global scope. The caller owns the returned value. If the code throws, eval returns
// errException and leaves the exception pending.
func (in *instance) eval(ctx context.Context, env *environment, code []byte, name string, flags int) (value, error) {
	src, err := in.copyIn(ctx, code)
	if err != nil {
		return 0, err
	}
	file, err := in.copyIn(ctx, []byte(name))
	if err != nil {
		return 0, err
	}
	if src == 0 || file == 0 {
		return 0, ErrMemory
	}
	v, err := in.call(ctx, fnEval, uint64(env.context), uint64(src), uint64(len(code)), uint64(file), uint64(flags))
	if err != nil {
		return 0, err
	}
	for _, p := range []uint32{src, file} {
		if _, err := in.call(ctx, fnFree, uint64(p)); err != nil {
			return 0, err
		}
	}
	if tagOf(v) == tagException {
		return 0, errException
	}
	return v, nil
}

// callValue calls the JavaScript function f, with undefined as its this value.
func (in *instance) callValue(ctx context.Context, env *environment, f value, args ...value) (value, error) {
	p, err := in.call(ctx, fnMalloc, uint64(8*len(args)+8)) // 8 bytes per argument, and 8 more to avoid malloc(0)
	if err != nil {
		return 0, err
	}
	if uint32(p) == 0 {
		return 0, ErrMemory
	}
	for i, a := range args {
		in.mem.WriteUint64Le(uint32(p)+8*uint32(i), a)
	}
	v, err := in.call(ctx, fnCall, uint64(env.context), f, jsUndefined, uint64(len(args)), p)
	if err != nil {
		return 0, err
	}
	if _, err := in.call(ctx, fnFree, p); err != nil {
		return 0, err
	}
	if tagOf(v) == tagException {
		return 0, errException
	}
	return v, nil
}

// newString creates a JavaScript string from s, which must be valid UTF-8.
func (in *instance) newString(ctx context.Context, env *environment, s []byte) (value, error) {
	p, err := in.copyIn(ctx, s)
	if err != nil {
		return 0, err
	}
	if p == 0 {
		return 0, ErrMemory
	}
	v, err := in.call(ctx, fnNewStringLen, uint64(env.context), uint64(p), uint64(len(s)))
	if err != nil {
		return 0, err
	}
	if _, err := in.call(ctx, fnFree, uint64(p)); err != nil {
		return 0, err
	}
	if tagOf(v) == tagException {
		return 0, errException
	}
	return v, nil
}

func isText(v value) bool { return tagOf(v) == tagString || tagOf(v) == tagStringRope }

// copyString copies a JavaScript string of at most limit bytes out of the instance, as UTF-8.
func (in *instance) copyString(ctx context.Context, env *environment, v value, limit int) ([]byte, error) {
	if !isText(v) {
		return nil, ErrTrap // callers pass results of the engine's own JavaScript code (the prelude), which are always strings
	}
	lenPtr, err := in.call(ctx, fnMalloc, 8)
	if err != nil {
		return nil, err
	}
	if uint32(lenPtr) == 0 {
		return nil, ErrMemory
	}
	const standardUTF8 = 0 // as opposed to CESU-8
	p, err := in.call(ctx, fnToCStringLen2, uint64(env.context), lenPtr, v, standardUTF8)
	if err != nil {
		return nil, err
	}
	if uint32(p) == 0 {
		return nil, errException
	}
	n, ok := in.mem.ReadUint32Le(uint32(lenPtr))
	if !ok {
		return nil, ErrTrap
	}
	if uint64(n) > uint64(limit) {
		return nil, tooLarge("the result has", int(n), limit, "result")
	}
	b, ok := in.mem.Read(uint32(p), n)
	if !ok {
		return nil, ErrTrap
	}
	return append([]byte(nil), b...), nil
}

// awaitPromise runs pending jobs and timers until the promise settles, and returns its value. It returns a *ScriptError
// if the promise is rejected, and ErrUnsettled if nothing is left that could settle it.
func (st *callState) awaitPromise(ctx context.Context, env *environment, promise value) (value, error) {
	for {
		status, err := st.in.call(ctx, fnPromiseState, uint64(env.context), promise)
		if err != nil {
			return 0, err
		}
		switch int32(status) {
		case promiseFulfilled, promiseRejected:
			v, err := st.in.call(ctx, fnPromiseResult, uint64(env.context), promise)
			if err != nil {
				return 0, err
			}
			if int32(status) == promiseRejected {
				st.rejected.removePromise(promise) // the caller gets this rejection as an error, so it is not unhandled
				return 0, st.describeThrown(ctx, env, v)
			}
			return v, nil
		case promisePending:
		default:
			return 0, ErrTrap
		}
		ran, err := st.runJobOrTimer(ctx, env)
		if err != nil {
			return 0, err
		}
		if !ran {
			return 0, ErrUnsettled
		}
	}
}

// runJobOrTimer runs one pending job. If there is none, it lets the prelude fire the next timer or deliver the next
// network result. It reports false if there was nothing to run.
func (st *callState) runJobOrTimer(ctx context.Context, env *environment) (bool, error) {
	if ran, err := st.runPendingJob(ctx, env); ran || err != nil {
		return ran, err
	}
	v, err := st.in.callValue(ctx, env, env.timers)
	if err != nil {
		return false, err
	}
	const jsTrue = value(tagBool)<<32 | 1
	return v == jsTrue, nil
}

// runPendingJob runs one pending job and reports whether there was one.
func (st *callState) runPendingJob(ctx context.Context, env *environment) (bool, error) {
	contextPtr, err := st.in.call(ctx, fnMalloc, 8) // JS_ExecutePendingJob stores the job's context here
	if err != nil {
		return false, err
	}
	if uint32(contextPtr) == 0 {
		return false, ErrMemory
	}
	status, err := st.in.call(ctx, fnExecutePendingJob, uint64(env.runtime), contextPtr)
	if err != nil {
		return false, err
	}
	if _, err := st.in.call(ctx, fnFree, contextPtr); err != nil {
		return false, err
	}
	if int32(status) < 0 {
		return false, errException
	}
	return int32(status) > 0, nil
}

// explainFailure converts the error that ended a script into the error for the caller. For errException, it retrieves and
// describes the pending exception.
func (st *callState) explainFailure(ctx context.Context, env *environment, err error) error {
	if !errors.Is(err, errException) {
		return st.classifyFailure(err)
	}
	v, err := st.in.call(ctx, fnGetException, uint64(env.context))
	if err != nil {
		return st.classifyFailure(err)
	}
	return st.classifyFailure(st.describeThrown(ctx, env, v))
}

// describeThrown converts a thrown value into an error, usually a *ScriptError. This may run the script's code, such as a
// getter or a proxy, under the same limits as the call.
func (st *callState) describeThrown(ctx context.Context, env *environment, v value) error {
	if tagOf(v) == tagNull && st.in.denied.Get() != 0 { // denied is set once growing the memory was refused
		return ErrMemory // QuickJS throws null when it cannot even allocate the exception
	}
	description, err := st.descriptionOf(ctx, env, v)
	if err == nil {
		return st.parseScriptError(description)
	}
	err = st.classifyFailure(err)
	if !errors.Is(err, errException) {
		return err
	}
	// Even describing the value threw an exception, so memory or the stack is completely exhausted.
	if st.in.denied.Get() != 0 {
		return ErrMemory
	}
	return &ScriptError{Message: "a value that cannot be described", cause: st.hostCause()}
}

// descriptionOf asks the prelude for the name, message and stack of a thrown value, as JSON.
func (st *callState) descriptionOf(ctx context.Context, env *environment, v value) ([]byte, error) {
	description, err := st.in.callValue(ctx, env, env.describe, v)
	if err != nil {
		return nil, err
	}
	const maxDescriptionBytes = 64 << 10
	return st.in.copyString(ctx, env, description, maxDescriptionBytes)
}

// parseScriptError builds a *ScriptError from the result of descriptionOf.
func (st *callState) parseScriptError(description []byte) error {
	var d struct{ Name, Message, Stack string }
	if err := json.Unmarshal(description, &d); err != nil {
		return ErrTrap
	}
	e := &ScriptError{
		Name:    truncateText(d.Name, maxErrorName),
		Message: truncateText(d.Message, maxErrorMessage),
		Stack:   truncateText(ownFrames(d.Stack), maxErrorStack),
		cause:   st.hostCause(),
	}
	// Recognise the exceptions that QuickJS throws at its limits. If a script throws the same exception itself, the caller
	// gets the same error.
	switch {
	case e.Name == "InternalError" && e.Message == "out of memory":
		e.cause = ErrMemory
	case e.Name == "RangeError" && e.Message == "Maximum call stack size exceeded",
		e.Name == "SyntaxError" && e.Message == "stack overflow": // thrown for a regular expression
		e.cause = ErrStack
	}
	return e
}

// ownFrames keeps the script's own frames of a stack trace. It removes the prelude's frames, and also any frame of the
// built-in functions "apply" and "call" that the prelude called.
func ownFrames(stack string) string {
	lines := strings.Split(strings.TrimRight(stack, "\n"), "\n")
	inPrelude := func(line string) bool { return strings.Contains(line, "(prelude:") }
	var own []string
	for i, line := range lines {
		calledByPrelude := i+1 < len(lines) && inPrelude(lines[i+1])
		isPreludeApply := calledByPrelude && (line == "    at apply (native)" || line == "    at call (native)")
		if !inPrelude(line) && !isPreludeApply {
			own = append(own, line)
		}
	}
	return strings.Join(own, "\n")
}

// hostCause returns the first error of the Host, wrapped with ErrHost, or nil if the Host has not failed.
func (st *callState) hostCause() error {
	if st.hostErr == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrHost, st.hostErr)
}

// classifyFailure replaces an error from wazero with one of this package's errors. If the instance was halted, it
// returns the reason. It passes on the package's own errors. Anything else is ErrMemory if growing the memory was
// refused, and otherwise ErrTrap.
func (st *callState) classifyFailure(err error) error {
	if st.haltErr != nil {
		return st.haltErr
	}
	var script *ScriptError
	for _, known := range []error{ErrMemory, ErrStack, ErrDeadline, ErrUnsettled, ErrTooLarge, ErrSnapshot, ErrTrap, ErrNoExports, errException} {
		if errors.Is(err, known) {
			return err
		}
	}
	if errors.As(err, &script) {
		return err
	}
	if st.in.denied.Get() != 0 {
		return ErrMemory // QuickJS can trap after a failed allocation
	}
	return ErrTrap
}
