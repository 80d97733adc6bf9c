package engine

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
)

// evaluate makes a program of a bundle. If it has drawn random numbers, the snapshot is of the compiled bundle, and each call evaluates
// it: packages seed generators and make keys while they load, which a snapshot would repeat in every call.
func (e *Engine) evaluate(ctx context.Context, st *state, b Bundle) (*Program, error) {
	env := e.base.env
	p := &Program{engine: e, share: &share{}, code: javaScript{}, binding: e.binding(&b, st.limits), limits: *st.limits, past: b.past()}
	f, err := st.compile(ctx, &env, b.Code)
	if err != nil {
		return nil, err
	}
	if p.exports, err = st.execute(ctx, &env, f); err != nil {
		return nil, err
	}
	p.logs = st.logs.all()
	if st.drawn {
		if err := st.in.restore(e.base); err != nil {
			return nil, err
		}
		if p.anew, err = st.compile(ctx, &env, b.Code); err != nil {
			return nil, err
		}
	}
	if err := st.in.collect(ctx, env.runtime); err != nil {
		return nil, err
	}
	p.snap, err = st.in.takeSnapshot(env, uint32(st.limits.Memory/pageSize), st.limits.Snapshot)
	return p, err
}

// evaluateAgain does for one call what Load did. Host calls are off as they were then, but the clock is the call's. Load has logged what
// the bundle says.
func (st *state) evaluateAgain(ctx context.Context, env *environment, f value) error {
	host, logs := st.host, st.logs
	st.host = nil
	if _, err := st.execute(ctx, env, f); err != nil {
		return err
	}
	st.host, st.logs = host, logs
	return nil
}

// compile reads the source text as a script or, when it does not parse as one, as a module.
func (st *state) compile(ctx context.Context, env *environment, code []byte) (value, error) {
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
		return 0, st.thrown(ctx, env, scriptErr)
	}
	if err == nil && tagOf(m) != tagModule {
		err = ErrTrap
	}
	return m, err
}

// execute evaluates a compiled bundle, with all that it leaves to run later, and returns the sorted names of its exports.
func (st *state) execute(ctx context.Context, env *environment, f value) ([]string, error) {
	v, err := st.evalFunction(ctx, env, f)
	if err != nil {
		return nil, err
	}
	var exports value
	if tagOf(f) == tagModule {
		if _, err := st.settle(ctx, env, v); err != nil {
			return nil, err
		}
		exports, err = st.in.call(ctx, fnModuleNamespace, uint64(env.context), uint64(uint32(f)))
	} else { // in the global scope, so that var, let, const and plain assignment are all found
		exports, err = st.in.eval(ctx, env, []byte("typeof cclexports === 'undefined' ? undefined : cclexports"), "exports", evalGlobal)
	}
	if err != nil {
		return nil, err
	}
	names, err := st.exported(ctx, env, exports)
	if err != nil {
		return nil, err
	}
	for { // now, so that calls do not repeat it; timers wait for a call that waits
		if ran, err := st.job(ctx, env); err != nil {
			return nil, err
		} else if !ran {
			return names, st.report(ctx, env)
		}
	}
}

// exported tells the prelude of an object with exports, and returns the names that can be called.
func (st *state) exported(ctx context.Context, env *environment, exports value) (names []string, err error) {
	list, err := st.in.callValue(ctx, env, env.collect, exports)
	if err != nil {
		return nil, err
	}
	text, err := st.in.text(ctx, env, list, 1<<20)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &names); err != nil {
		return nil, ErrTrap
	}
	return sortedExports(names)
}

// sortedExports returns the names that can be called.
func sortedExports(names []string) ([]string, error) {
	names = slices.DeleteFunc(names, func(n string) bool { return !exportName.MatchString(n) })
	slices.Sort(names)
	switch {
	case len(names) == 0:
		return nil, ErrNoExports
	case len(names) > maxExports: // the prelude counts too, inside the sandbox
		return nil, overLimit(ErrTooLarge, ": the bundle exports %d functions, and the limit is %d; split the project", len(names), maxExports)
	}
	return names, nil
}
