package engine

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
)

// evaluateBundle compiles and runs a bundle, and returns a program with the resulting snapshot. If the bundle drew random
// numbers, the snapshot holds only the compiled bundle, and each call evaluates it again. Libraries seed generators and
// create keys while they load, and a snapshot would repeat those values in every call.
func (e *Engine) evaluateBundle(ctx context.Context, st *callState, b Bundle) (*Program, error) {
	env := e.base.env
	p := &Program{
		engine:  e,
		demand:  &cpuDemand{},
		code:    javaScript{},
		binding: e.imageBinding(&b, st.limits),
		limits:  *st.limits,
		legacy:  b.legacyFlags(),
	}
	f, err := st.compileBundle(ctx, &env, b.Code)
	if err != nil {
		return nil, err
	}
	p.exports, err = st.executeBundle(ctx, &env, f)
	if err != nil {
		return nil, err
	}
	p.logs = st.logs.allLines()

	if st.drewRandom {
		if err := st.in.restore(e.base); err != nil {
			return nil, err
		}
		p.compiledBundle, err = st.compileBundle(ctx, &env, b.Code)
		if err != nil {
			return nil, err
		}
	}
	if err := st.in.collectGarbage(ctx, env.runtime); err != nil {
		return nil, err
	}
	p.snap, err = st.in.takeSnapshot(env, uint32(st.limits.Memory/pageSize), st.limits.Snapshot)
	return p, err
}

// evaluateAgain evaluates the compiled bundle f at the start of a call. Host calls are disabled, as they were during Load,
// but the clock is that of the call. The log output is discarded, because Load has already recorded it.
func (st *callState) evaluateAgain(ctx context.Context, env *environment, f value) error {
	host := st.host
	logs := st.logs
	st.host = nil
	if _, err := st.executeBundle(ctx, env, f); err != nil {
		return err
	}
	st.host = host
	st.logs = logs
	return nil
}

// compileBundle compiles the source as a script or, if that fails, as an ES module. If both fail, it reports the module's
// error if the source has import or export statements, and otherwise the script's.
func (st *callState) compileBundle(ctx context.Context, env *environment, code []byte) (value, error) {
	if err := st.hideEnv(ctx, env); err != nil {
		return 0, err
	}
	if err := st.buildParts(ctx, env, partsIn(code)); err != nil {
		return 0, err
	}
	f, err := st.in.eval(ctx, env, code, "bundle", evalGlobal|evalCompileOnly)
	if !errors.Is(err, errException) {
		return f, err
	}
	scriptErr, err := st.in.call(ctx, fnGetException, uint64(env.context))
	if err != nil {
		return 0, err
	}
	m, err := st.in.eval(ctx, env, code, "bundle", evalModule|evalCompileOnly)
	if errors.Is(err, errException) && !moduleSyntax.Match(code) {
		return 0, st.describeThrown(ctx, env, scriptErr)
	}
	if err != nil {
		return m, err
	}
	if tagOf(m) != tagModule {
		return m, ErrTrap
	}
	return m, nil
}

// executeBundle runs a compiled bundle and the jobs that it queues, and returns the sorted names of its exports.
func (st *callState) executeBundle(ctx context.Context, env *environment, f value) ([]string, error) {
	v, err := st.evalFunction(ctx, env, f)
	if err != nil {
		return nil, err
	}
	var exports value
	if tagOf(f) == tagModule {
		if _, err := st.awaitPromise(ctx, env, v); err != nil {
			return nil, err
		}
		// The low 32 bits of a QuickJS value hold its pointer, here to the module.
		exports, err = st.in.call(ctx, fnModuleNamespace, uint64(env.context), uint64(uint32(f)))
	} else {
		// Evaluate the name in the global scope, which finds it whether it was declared with var, let or const, or
		// just assigned.
		exports, err = st.in.eval(ctx, env, []byte("typeof cclexports === 'undefined' ? undefined : cclexports"), "exports", evalGlobal)
	}
	if err != nil {
		return nil, err
	}
	names, err := st.registerExports(ctx, env, exports)
	if err != nil {
		return nil, err
	}

	// Run the pending jobs now, so that calls do not repeat them. Timers stay pending until a call waits for them.
	for {
		ran, err := st.runPendingJob(ctx, env)
		if err != nil {
			return nil, err
		}
		if !ran {
			return names, st.logRejections(ctx, env)
		}
	}
}

// registerExports passes the bundle's exports object to the prelude (the engine's own JavaScript code), and returns the names
// of the callable functions.
func (st *callState) registerExports(ctx context.Context, env *environment, exports value) (names []string, err error) {
	list, err := st.in.callValue(ctx, env, env.collect, exports)
	if err != nil {
		return nil, err
	}
	const maxListBytes = 1 << 20
	text, err := st.in.copyString(ctx, env, list, maxListBytes)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &names); err != nil {
		return nil, ErrTrap
	}
	return sortedExports(names)
}

// sortedExports removes the names that are not valid function names, and sorts the rest. It fails if none or too many
// remain.
func sortedExports(names []string) ([]string, error) {
	names = slices.DeleteFunc(names, func(n string) bool { return !exportName.MatchString(n) })
	slices.Sort(names)
	switch {
	case len(names) == 0:
		return nil, ErrNoExports
	case len(names) > maxExports: // the prelude checks this too, but it runs inside the sandbox
		return nil, overLimit(ErrTooLarge, ": the bundle exports %d functions, and the limit is %d; split the project", len(names), maxExports)
	}
	return names, nil
}
