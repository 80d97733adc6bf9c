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

	"github.com/claviger/claviger/enclave/functions/internal/meter"
	"github.com/claviger/claviger/enclave/functions/internal/wasi"
)

// A module with these two exports defines its functions at run time, as an interpreter does. exportLoad outputs the
// names of the functions, and exportCall receives every call.
const exportLoad, exportCall = "claviger_load", "claviger_call"

// exportMain is the entry point of a WASI command, which is a module that was built as a program and not as a library.
const exportMain = "_start"

const howToBuildLibrary = "-buildmode=c-shared (Go), crate-type cdylib (Rust) or -mexec-model=reactor (clang)"

// isCommand reports whether the module is a WASI command: it exports _start, and not the _initialize of a library.
func (m *module) isCommand() bool { return m.isCallable(exportMain) && !m.isCallable(initializers[0]) }

// moduleProgram implements runnable for a module.
type moduleProgram struct {
	*module
	initial       moduleState // the state in which each call starts
	repeatedSteps [][]string  // the start steps that each call must repeat from there, as lists of export names
}

// moduleState is the complete state of an instance between two steps of its initialisation (see startSteps). It is
// incomplete for a module that can change its tables or segments (SingleUse), because it does not include those.
type moduleState struct {
	runs    []memoryRun
	pages   uint32
	globals []uint64
	process wasi.Process
}

// startSteps returns the exports that initialise the module, grouped into steps. A snapshot can be taken between steps.
func (m *module) startSteps() (steps [][]string) {
	var first []string
	if m.Start {
		first = append(first, meter.ExportStart)
	}
	if i := slices.IndexFunc(initializers, m.isCallable); i >= 0 {
		first = append(first, initializers[i])
	}
	if m.isCallable(exportLoad) {
		return [][]string{first, {exportLoad}}
	}
	return [][]string{first}
}

// initializers are the names under which toolchains export a library's constructors, in order of preference.
var initializers = []string{"_initialize", "__wasm_call_ctors"}

// loadWasm implements Load for a bundle that is a WebAssembly module.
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

// loadModule initialises a module with host calls disabled, and takes its snapshot.
func (e *Engine) loadModule(ctx context.Context, m *module, limits Limits, system wasi.Config) (*Program, error) {
	if int(m.MemoryMin) > limits.Memory/pageSize {
		return nil, m.initialMemoryError(limits)
	}
	adm := &admission{engine: e, owner: &cpuDemand{}}
	if err := adm.acquireSlots(ctx); err != nil {
		return nil, err
	}
	defer adm.releaseAll()
	neededBytes := instanceBytes(int64(m.MemoryMin)*pageSize+smallCallBytes) + m.callBytes()
	if err := adm.reserveMemory(ctx, neededBytes); err != nil {
		return nil, err
	}
	const needsNewInstance = true
	task, err := e.sched.startTask(ctx, adm.owner, needsNewInstance)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDeadline, err)
	}
	defer task.end()

	in, err := m.instantiate(ctx, e)
	if err != nil {
		return nil, err
	}
	defer in.close(ctx)
	// The load starts within the memory and the call depth of a small call.
	in.maxPages.Set(uint64(min(limits.Memory/pageSize, int(m.MemoryMin)+smallCallBytes/pageSize)))
	in.maxDepth.Set(shallowDepth)
	st, ctx, cancel := newState(ctx, in, nil, &limits, limits.LoadDeadline)
	defer cancel()
	st.admission = adm
	st.task = task

	in.guest.beginCall(ctx, st, wasi.NewProcess(system))
	defer in.guest.endCall()
	p, err := in.guest.loadProgram()
	if script, ok := errors.AsType[*ScriptError](err); ok {
		logs := st.logs.allLines()
		script.logs = &logs
	}
	const loading = true
	return p, withLimit(limits, err, limits.LoadDeadline, loading)
}

// loadProgram runs the start steps, and returns the program. It takes the snapshot after the last step that can be
// captured. A step cannot be captured if it draws random numbers, which must not repeat across calls, or if it leaves
// state outside the snapshot, in an Extism variable or a table. Each call repeats the steps that follow the snapshot.
func (g *guest) loadProgram() (*Program, error) {
	st := g.st
	code := &moduleProgram{module: g.module}
	steps := append(g.module.startSteps(), nil) // the empty last step allows a snapshot after all real steps
	for i, step := range steps {
		capturable := !st.drewRandom && !g.module.SingleUse && g.vars == nil
		if i == 0 || capturable { // the state before the first step can always be captured
			initial, err := g.captureState()
			if err != nil {
				return nil, err
			}
			code.initial = initial
			code.repeatedSteps = nil
		}
		code.repeatedSteps = append(code.repeatedSteps, step)
		if err := g.runExports(step); err != nil {
			return nil, err
		}
	}
	exports, err := g.functionNames()
	if err != nil {
		return nil, err
	}

	// The snapshot records the memory size after the whole load, because a call may have to repeat the load.
	snap := &snapshot{runs: code.initial.runs, pages: uint32(st.in.pages.Get()), maxPages: uint32(st.limits.Memory / pageSize)}
	return &Program{
		engine:    st.in.engine,
		demand:    &cpuDemand{},
		code:      code,
		snap:      snap,
		limits:    *st.limits,
		exports:   exports,
		logs:      st.logs.allLines(),
		codeSize:  g.module.size,
		callBytes: g.module.callBytes(),
	}, nil
}

// functionName returns the name by which callers invoke an export. The exports of Extism plug-ins often contain hyphens,
// which are not allowed in the name of a function.
func functionName(export string) string { return strings.ReplaceAll(export, "-", "_") }

// exportOf is the inverse of functionName. It prefers an export whose name matches exactly.
func (m *module) exportOf(function string) string {
	if !m.isCallable(function) {
		for _, f := range m.Exports {
			if functionName(f.Name) == function && hasExtismType(f) {
				return f.Name
			}
		}
	}
	return function
}

// functionNames returns the sorted names of the module's functions. The start steps must have run.
func (g *guest) functionNames() ([]string, error) {
	var names []string
	if g.module.isCallable(exportLoad) {
		if !g.module.isCallable(exportCall) || json.Unmarshal(g.output, &names) != nil {
			return nil, badModule("LinkError", "%s must output a JSON array of names, and needs the export %s", exportLoad, exportCall)
		}
	} else {
		names = g.namesOfExports()
		if len(names) == 0 {
			return nil, badModule("LinkError", "the module exports no function without parameters that returns an i32; build a library: %s", howToBuildLibrary)
		}
	}
	slices.Sort(names)
	return sortedExports(slices.Compact(names))
}

// namesOfExports returns the function names of the module's callable exports. It skips exports that start with an
// underscore, except the entry point of a command, and logs exports whose names are invalid.
func (g *guest) namesOfExports() (names []string) {
	for _, f := range g.module.Exports {
		if !hasExtismType(f) {
			continue
		}
		isCommandEntry := f.Name == exportMain && g.module.isCommand()
		if strings.HasPrefix(f.Name, "_") && !isCommandEntry {
			continue
		}
		name := functionName(f.Name)
		if !exportName.MatchString(name) || f.Name[0] == '-' { // a leading hyphen would become a leading underscore
			g.st.logs.add("engine", fmt.Appendf(nil, "the export %.100q cannot be called: use letters, digits, _ and - in its name", f.Name))
			continue
		}
		names = append(names, name)
	}
	return names
}

// captureState copies the instance's memory, globals and WASI state.
func (g *guest) captureState() (moduleState, error) {
	s := moduleState{pages: uint32(g.st.in.pages.Get()), process: g.process.Clone()}
	for _, global := range g.globals {
		s.globals = append(s.globals, global.Get())
	}
	var err error
	s.runs, err = copyNonZero(g.visibleMemory(), g.st.limits.Snapshot)
	return s, err
}

func (mp *moduleProgram) instantiate(ctx context.Context, e *Engine) (*instance, error) {
	return mp.module.instantiate(ctx, e)
}

var errSingleUse = errors.New("engine: the instance cannot be reset")

// reset implements runnable. It overwrites every byte of memory and every mutable global.
//
// The real memory, which wazero has allocated, can be larger than the size that the module sees in memory.size. It cannot
// shrink, and load instructions can reach all of it. So reset refuses an instance of a tenant's module whose memory has
// grown, and such a module always starts with the same real size. The Python interpreter, which the host provides, never
// reads beyond the size that it sees.
func (mp *moduleProgram) reset(p *Program, in *instance) error {
	realPages := in.mem.Size() / pageSize
	isTenantModule := mp.size > 0 // the size is recorded as 0 for a module that the host provides
	hasGrown := realPages > p.snap.pages
	if (mp.SingleUse && in.guest.used) || (isTenantModule && hasGrown) {
		return errSingleUse
	}
	if realPages < p.snap.pages {
		if _, ok := in.mem.Grow(p.snap.pages - realPages); !ok {
			return ErrMemory
		}
	}
	view, _ := in.mem.Read(0, in.mem.Size())
	writeRuns(view, mp.initial.runs, memoryGap{})
	for i, global := range in.guest.globals {
		global.Set(mp.initial.globals[i])
	}
	in.resetMeter(p.snap)
	in.pages.Set(uint64(mp.initial.pages))
	return nil
}

// run implements runnable.
func (mp *moduleProgram) run(ctx context.Context, _ *Program, st *callState, function string, args []byte) ([]byte, error) {
	g := st.in.guest
	g.beginCall(ctx, st, mp.initial.process.Clone())
	defer g.endCall()

	// Repeat the start steps that are not in the snapshot, with host calls disabled and the log discarded.
	host := st.host
	logs := st.logs
	st.host = nil
	for _, step := range mp.repeatedSteps {
		if err := g.runExports(step); err != nil {
			return nil, err
		}
	}
	st.host = host
	st.logs = logs

	g.function = function
	g.output = nil
	g.thrown = nil
	export := exportCall
	input := args
	if !mp.isCallable(exportLoad) {
		export = mp.exportOf(function)
		input = inputOf(args)
	}
	g.input = bytes.Clone(input)
	g.inputBlock = g.blocks.add(g.input)
	if err := g.runExport(export); err != nil && !errors.Is(err, errExited) {
		return nil, err
	}
	return resultOf(g.output, st.limits.Response)
}

// inputOf converts the JSON array of arguments into Extism's input. A single string becomes its text, any other single
// value becomes its JSON, and several values stay an array.
func inputOf(args []byte) []byte {
	var list [2]json.RawMessage                               // Unmarshal discards any further elements
	if json.Unmarshal(args, &list) != nil || list[1] != nil { // a second element means that there are several arguments
		return args
	}
	var text string
	if bytes.HasPrefix(list[0], []byte{'"'}) && json.Unmarshal(list[0], &text) == nil {
		return []byte(text)
	}
	return list[0]
}

// resultOf converts Extism's output into a JSON result. Valid JSON is kept, other text becomes a string, and empty output
// becomes null.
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
