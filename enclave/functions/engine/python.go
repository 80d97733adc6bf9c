package engine

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wasi"
	"github.com/claviger/claviger/internal/python"
)

// interpreter is a compiled Python interpreter with its standard library. All programs that require its hash share it.
type interpreter struct {
	module  *module
	library map[string][]byte
}

// interpreters caches the compiled interpreters until the engine is closed. Only an operator can add interpreters, so
// there are few.
type interpreters struct {
	byHash    sync.Map      // python.Hash → *interpreter
	unpacking chan struct{} // semaphore with one slot, because an unpacked archive needs much memory
}

// openPython parses a Python bundle, and compiles its interpreter unless the engine has already done so.
func (e *Engine) openPython(ctx context.Context, b Bundle) (code *python.Bundle, interp *interpreter, err error) {
	if limit := max(e.limits.Code, python.MaxBundle); len(b.Code) > limit {
		return nil, nil, tooLarge("the bundle has", len(b.Code), limit, "bundle")
	}
	code, err = python.ParseBundle(b.Code)
	if err != nil {
		return code, nil, &ScriptError{Name: "SyntaxError", Message: err.Error()}
	}
	interp, err = e.loadInterpreter(ctx, code.Interpreter, b.Interpreter)
	return code, interp, err
}

// importDeadline is the default of Limits.LoadDeadline for Python. Python compiles packages while it imports them,
// which takes seconds.
const importDeadline = 15 * time.Second

// loadPython implements Load for a Python bundle. It starts the bundle's interpreter, which imports the entry module.
func (e *Engine) loadPython(ctx context.Context, b Bundle) (*Program, error) {
	limits, err := limitsWithin(b.Limits, e.limits)
	if err != nil {
		return nil, err
	}
	if b.Limits.LoadDeadline == 0 && limits.LoadDeadline == defaultDeadline {
		limits.LoadDeadline = importDeadline
	}
	code, interp, err := e.openPython(ctx, b)
	if err != nil {
		return nil, err
	}
	paths := countPaths(code.Files)
	if paths > maxPaths {
		return nil, overLimit(ErrTooLarge, ": the bundle has %d files and folders, and the limit is %d", paths, maxPaths)
	}
	project := make(map[string][]byte, len(code.Files))
	for name, content := range code.Files {
		project["project/"+name] = content
	}
	files, err := wasi.NewFiles(interp.library, project)
	if err != nil {
		return nil, &ScriptError{Name: "SyntaxError", Message: err.Error()}
	}
	p, err := e.loadModule(ctx, interp.module, limits, wasi.Config{Files: files, Env: []string{"CLAVIGER_ENTRY=" + code.Entry}})
	if err != nil {
		const loading = true
		return nil, withLimit(limits, pythonError(err), limits.LoadDeadline, loading)
	}
	p.code = pythonProgram{p.code}
	p.codeSize = len(b.Code) + pathBytes*(len(interp.library)+paths)
	return p, nil
}

// loadInterpreter returns the compiled interpreter with the given hash. If the interpreter is not cached, loadInterpreter
// calls read for its archive, and then verifies and compiles the archive.
func (e *Engine) loadInterpreter(ctx context.Context, hash python.Hash, read func() ([]byte, error)) (*interpreter, error) {
	if in, ok := e.pythons.byHash.Load(hash); ok {
		return in.(*interpreter), nil
	}
	select {
	case e.pythons.unpacking <- struct{}{}:
		defer func() { <-e.pythons.unpacking }()
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: a Python interpreter was compiling: %w", ErrDeadline, ctx.Err())
	}
	if in, ok := e.pythons.byHash.Load(hash); ok { // another load may have compiled it during the wait
		return in.(*interpreter), nil
	}
	if read == nil {
		return nil, python.ErrMissing
	}
	archive, err := read()
	if err != nil {
		return nil, err
	}
	unpacked, err := python.Unpack(archive, hash)
	if err != nil {
		return nil, err
	}
	const hostProvided = true
	m, err := e.newModule(context.WithoutCancel(ctx), Bundle{Code: unpacked.Module}, hostProvided)
	if err != nil {
		return nil, fmt.Errorf("engine: compile Python: %w", err)
	}
	in := &interpreter{m, unpacked.Library}
	e.pythons.byHash.Store(hash, in)
	return in, nil
}

const (
	pathBytes = 256     // estimated bytes that a program keeps for each file or folder, excluding the content
	maxPaths  = 1 << 15 // files and folders of a bundle
)

// countPaths returns the number of files, plus the number of distinct folders that contain them.
func countPaths(files map[string][]byte) (n int) {
	previous := ""
	for _, name := range slices.Sorted(maps.Keys(files)) {
		common := 0
		for common < min(len(name), len(previous)) && name[common] == previous[common] {
			common++
		}
		// In sorted order, each slash after the prefix shared with the previous name ends a new folder.
		n += 1 + strings.Count(name[common:], "/")
		previous = name
	}
	return n
}

// pythonProgram wraps a module's runnable, and maps Python's exceptions to the engine's limit errors.
type pythonProgram struct{ runnable }

func (c pythonProgram) run(ctx context.Context, p *Program, st *callState, function string, args []byte) ([]byte, error) {
	out, err := c.runnable.run(ctx, p, st, function, args)
	return out, pythonError(err)
}

// pythonError returns err. If err is a Python exception that reports an exceeded limit or a deadlock, pythonError first
// sets its cause to the matching engine error. It makes no difference whether the interpreter or the function's own code
// raised the exception.
func pythonError(err error) error {
	if script, ok := err.(*ScriptError); ok {
		switch script.Name {
		case "MemoryError":
			script.cause = ErrMemory
		case "SystemError": // CPython loses a MemoryError if it cannot allocate the traceback's frames (take_ownership in frame.c)
			if script.Message == "error return without exception set" {
				script.cause = ErrMemory
			}
		case "RecursionError":
			script.cause = overLimit(ErrStack, " (RecursionError); use a loop instead of recursion")
		case "Deadlock": // raised by the event loop in claviger._loop
			script.cause = ErrUnsettled
		}
	}
	return err
}
