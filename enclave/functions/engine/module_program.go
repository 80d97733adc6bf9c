package engine

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/claviger/claviger/enclave/functions/engine/meter"
	"github.com/claviger/claviger/enclave/functions/internal/wasi"
)

// A module with these exports names its functions itself, as an interpreter does.
const exportLoad, exportCall = "claviger_load", "claviger_call"

// exportMain runs the main function of a command.
const exportMain = "_start"

const howToBuildLibrary = "-buildmode=c-shared (Go), crate-type cdylib (Rust) or -mexec-model=reactor (clang)"

func (m *module) isCommand() bool { return m.callable(exportMain) && !m.callable(initializers[0]) }

// moduleProgram implements runnable for a module.
type moduleProgram struct {
	*module
	at    moduleState
	again [][]string // the steps of the load that each call repeats, as names of exports
}

// moduleState is all that an instance is between two steps, unless the module is SingleUse.
type moduleState struct {
	runs    []run
	pages   uint32
	globals []uint64
	process wasi.Process
}

// steps returns the exports that start the module. A snapshot can be taken between two steps.
func (m *module) steps() (steps [][]string) {
	var first []string
	if m.Start {
		first = append(first, meter.ExportStart)
	}
	if i := slices.IndexFunc(initializers, m.callable); i >= 0 {
		first = append(first, initializers[i])
	}
	if m.callable(exportLoad) {
		return [][]string{first, {exportLoad}}
	}
	return [][]string{first}
}

var initializers = []string{"_initialize", "__wasm_call_ctors"}

// loadWasm is Load for a bundle that is a module.
func (e *Engine) loadWasm(ctx context.Context, b Bundle) (*Program, error) {
	limits, err := limitsWithin(b.Limits, e.limits)
	if err != nil {
		return nil, err
	}
	m, release, err := e.holdModule(ctx, b)
	if err != nil {
		return nil, err
	}
	p, err := e.loadModule(ctx, m, limits, wasi.Config{Args: []string{"function"}})
	if err != nil {
		release()
		return nil, err
	}
	p.releaseModule = release
	return p, nil
}

// loadModule starts a module with host calls off, and takes its snapshot.
func (e *Engine) loadModule(ctx context.Context, m *module, limits Limits, system wasi.Config) (*Program, error) {
	if int(m.MemoryMin) > limits.Memory/pageSize {
		return nil, m.startsTooLarge(limits)
	}
	at := &place{engine: e, owner: &share{}}
	if err := at.enter(ctx); err != nil {
		return nil, err
	}
	defer at.leave()
	if err := at.reserve(ctx, sizeWith(int64(m.MemoryMin)*pageSize+small)+m.callBytes()); err != nil {
		return nil, err
	}
	turn, err := e.cpu.begin(ctx, at.owner, true)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDeadline, err)
	}
	defer turn.end()
	in, err := m.instantiate(ctx, e)
	if err != nil {
		return nil, err
	}
	defer in.close(ctx)
	in.maxPages.Set(uint64(min(limits.Memory/pageSize, int(m.MemoryMin)+small/pageSize)))
	in.maxDepth.Set(shallow)
	st, ctx, cancel := newState(ctx, in, nil, &limits, limits.LoadDeadline)
	defer cancel()
	st.place, st.turn = at, turn
	in.guest.begin(ctx, st, wasi.NewProcess(system))
	defer in.guest.end()
	p, err := in.guest.load()
	if script, ok := errors.AsType[*ScriptError](err); ok {
		logs := st.logs.all()
		script.logs = &logs
	}
	return p, withLimit(limits, err, limits.LoadDeadline, true)
}

// load runs the steps. The snapshot is from before the first step whose effect must not or cannot be in one: a seed of random numbers,
// a variable, a table. Each call repeats the steps from there.
func (g *guest) load() (*Program, error) {
	st, code := g.st, &moduleProgram{module: g.module}
	for i, step := range append(g.module.steps(), nil) {
		var err error
		if i == 0 || (!st.drawn && !g.module.SingleUse && g.vars == nil) {
			code.again = nil
			if code.at, err = g.state(); err != nil {
				return nil, err
			}
		}
		code.again = append(code.again, step)
		if err := g.runAll(step); err != nil {
			return nil, err
		}
	}
	exports, err := g.exports()
	if err != nil {
		return nil, err
	}
	// Calls get room for the pages of the whole load, which they may repeat.
	snap := &snapshot{runs: code.at.runs, pages: uint32(st.in.pages.Get()), maxPages: uint32(st.limits.Memory / pageSize)}
	return &Program{
		engine: st.in.engine, share: &share{}, code: code, snap: snap, limits: *st.limits, exports: exports, logs: st.logs.all(),
		codeSize: g.module.size, callBytes: g.module.callBytes(),
	}, nil
}

// functionName is the name that callers use for an export. Extism's plug-ins often have hyphens, which a call cannot carry.
func functionName(export string) string { return strings.ReplaceAll(export, "-", "_") }

// exportOf is the inverse of functionName. An export with exactly that name comes first.
func (m *module) exportOf(function string) string {
	if !m.callable(function) {
		for _, f := range m.Exports {
			if functionName(f.Name) == function && hasExtismType(f) {
				return f.Name
			}
		}
	}
	return function
}

// exports returns the sorted names of the functions, after the load.
func (g *guest) exports() (names []string, err error) {
	if m := g.module; !m.callable(exportLoad) {
		for _, f := range m.Exports {
			switch {
			case !hasExtismType(f) || (strings.HasPrefix(f.Name, "_") && (f.Name != exportMain || !m.isCommand())):
			case exportName.MatchString(functionName(f.Name)) && f.Name[0] != '-':
				names = append(names, functionName(f.Name))
			default:
				g.st.logs.add("engine", fmt.Appendf(nil, "the export %.100q cannot be called: use letters, digits, _ and - in its name", f.Name))
			}
		}
		if len(names) == 0 {
			return nil, badModule("LinkError", "the module exports no function without parameters that returns an i32; build a library: %s", howToBuildLibrary)
		}
	} else if !m.callable(exportCall) || json.Unmarshal(g.output, &names) != nil {
		return nil, badModule("LinkError", "%s must output a JSON array of names, and needs the export %s", exportLoad, exportCall)
	}
	return sortedExports(slices.Compact(slices.Sorted(slices.Values(names))))
}

func (g *guest) state() (moduleState, error) {
	s := moduleState{pages: uint32(g.st.in.pages.Get()), process: g.process.Clone()}
	for _, global := range g.globals {
		s.globals = append(s.globals, global.Get())
	}
	var err error
	s.runs, err = copyNonZero(g.memory(), g.st.limits.Snapshot)
	return s, err
}

func (c *moduleProgram) instantiate(ctx context.Context, e *Engine) (*instance, error) {
	return c.module.instantiate(ctx, e)
}

var errSingleUse = errors.New("engine: the instance cannot be reset")

// reset writes every byte of memory and every mutable global. Memory cannot shrink, and loads reach all of it. So a tenant's module
// always starts with the same real size. Python's code has no such loads.
func (c *moduleProgram) reset(p *Program, in *instance) error {
	have := in.mem.Size() / pageSize
	if (c.SingleUse && in.guest.used) || (have > p.snap.pages && c.size > 0) {
		return errSingleUse
	}
	if have < p.snap.pages {
		if _, ok := in.mem.Grow(p.snap.pages - have); !ok {
			return ErrMemory
		}
	}
	view, _ := in.mem.Read(0, in.mem.Size())
	writeRuns(view, c.at.runs, gap{})
	for i, global := range in.guest.globals {
		global.Set(c.at.globals[i])
	}
	in.resetMeter(p.snap)
	in.pages.Set(uint64(c.at.pages))
	return nil
}

func (c *moduleProgram) run(ctx context.Context, _ *Program, st *state, function string, args []byte) ([]byte, error) {
	g := st.in.guest
	g.begin(ctx, st, c.at.process.Clone())
	defer g.end()
	host, logs := st.host, st.logs // as in evaluateAgain
	st.host = nil
	for _, step := range c.again {
		if err := g.runAll(step); err != nil {
			return nil, err
		}
	}
	st.host, st.logs = host, logs
	g.function, g.output, g.thrown = function, nil, nil
	if c.callable(exportLoad) {
		function = exportCall
	} else {
		function, args = c.exportOf(function), inputOf(args)
	}
	g.input = bytes.Clone(args)
	g.inputBlock = g.blocks.add(g.input)
	if err := g.run(function); err != nil && !errors.Is(err, errExited) {
		return nil, err
	}
	return resultOf(g.output, st.limits.Response)
}

// inputOf turns arguments into Extism's input. One string is its text, one other value is its JSON, and several are their array.
func inputOf(args []byte) []byte {
	var list [2]json.RawMessage // further ones are skipped
	if json.Unmarshal(args, &list) != nil || list[1] != nil {
		return args
	}
	var text string
	if bytes.HasPrefix(list[0], []byte{'"'}) && json.Unmarshal(list[0], &text) == nil {
		return []byte(text)
	}
	return list[0]
}

// resultOf turns Extism's output into a result. JSON stays as it is, other text becomes a string, and nothing becomes null.
func resultOf(output []byte, limit int) ([]byte, error) {
	switch {
	case len(output) == 0:
		return []byte("null"), nil
	case !utf8.Valid(output):
		return nil, &ScriptError{Name: "TypeError", Message: "JSON cannot represent binary data: output it as Base64"}
	case !json.Valid(output):
		output, _ = json.Marshal(string(output)) // a string always encodes
	}
	if len(output) > limit {
		return nil, tooLarge("the result has", len(output), limit, "result")
	}
	return output, nil
}
