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

// interpreter is a compiled Python with its library. All programs that name its hash share it.
type interpreter struct {
	module  *module
	library map[string][]byte
}

// interpreters stay until the engine closes. Only an operator brings new ones, so there are few.
type interpreters struct {
	byHash    sync.Map      // python.Hash → *interpreter
	unpacking chan struct{} // has one place: an unpacked archive takes much memory
}

// openPython reads a bundle, and compiles its interpreter if this engine has not yet.
func (e *Engine) openPython(ctx context.Context, b Bundle) (code *python.Bundle, in *interpreter, err error) {
	if most := max(e.limits.Code, python.MaxBundle); len(b.Code) > most {
		return nil, nil, tooLarge("the bundle has", len(b.Code), most, "bundle")
	}
	if code, err = python.ParseBundle(b.Code); err != nil {
		return code, nil, &ScriptError{Name: "SyntaxError", Message: err.Error()}
	}
	in, err = e.interpreter(ctx, code.Interpreter, b.Interpreter)
	return code, in, err
}

// importDeadline replaces the default of Limits.LoadDeadline. Python compiles packages while it imports them, which takes seconds.
const importDeadline = 15 * time.Second

// loadPython imports the entry of a bundle in the interpreter that the bundle names.
func (e *Engine) loadPython(ctx context.Context, b Bundle) (*Program, error) {
	limits, err := limitsWithin(b.Limits, e.limits)
	if err != nil {
		return nil, err
	}
	if b.Limits.LoadDeadline == 0 && limits.LoadDeadline == defaultDeadline {
		limits.LoadDeadline = importDeadline
	}
	code, in, err := e.openPython(ctx, b)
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
	files, err := wasi.NewFiles(in.library, project)
	if err != nil {
		return nil, &ScriptError{Name: "SyntaxError", Message: err.Error()}
	}
	p, err := e.loadModule(ctx, in.module, limits, wasi.Config{Files: files, Env: []string{"CLAVIGER_ENTRY=" + code.Entry}})
	if err != nil {
		return nil, withLimit(limits, pythonError(err), limits.LoadDeadline, true)
	}
	p.code, p.codeSize = pythonProgram{p.code}, len(b.Code)+pathBytes*(len(in.library)+paths)
	return p, nil
}

func (e *Engine) interpreter(ctx context.Context, hash python.Hash, read func() ([]byte, error)) (*interpreter, error) {
	if in, ok := e.pythons.byHash.Load(hash); ok {
		return in.(*interpreter), nil
	}
	select {
	case e.pythons.unpacking <- struct{}{}:
		defer func() { <-e.pythons.unpacking }()
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: a Python interpreter was compiling: %w", ErrDeadline, ctx.Err())
	}
	if in, ok := e.pythons.byHash.Load(hash); ok {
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
	m, err := e.newModule(context.WithoutCancel(ctx), Bundle{Code: unpacked.Module}, true)
	if err != nil {
		return nil, fmt.Errorf("engine: compile Python: %w", err)
	}
	in := &interpreter{m, unpacked.Library}
	e.pythons.byHash.Store(hash, in)
	return in, nil
}

const (
	pathBytes = 256     // that a program keeps for each file or folder beside its content, by estimate
	maxPaths  = 1 << 15 // files and folders of a bundle
)

// countPaths returns the number of files and folders.
func countPaths(files map[string][]byte) (n int) {
	before := ""
	for _, name := range slices.Sorted(maps.Keys(files)) {
		common := 0
		for common < min(len(name), len(before)) && name[common] == before[common] {
			common++
		}
		n, before = n+1+strings.Count(name[common:], "/"), name
	}
	return n
}

// pythonProgram is a module whose exceptions can stand for limits.
type pythonProgram struct{ runnable }

func (c pythonProgram) run(ctx context.Context, p *Program, st *state, function string, args []byte) ([]byte, error) {
	out, err := c.runnable.run(ctx, p, st, function, args)
	return out, pythonError(err)
}

// pythonError adds the limit that an exception reports. A function can raise the same, and is told the same.
func pythonError(err error) error {
	if script, ok := err.(*ScriptError); ok {
		switch script.Name {
		case "MemoryError":
			script.cause = ErrMemory
		case "SystemError": // CPython drops a MemoryError if it has no room for the traceback's frames (take_ownership in frame.c)
			if script.Message == "error return without exception set" {
				script.cause = ErrMemory
			}
		case "RecursionError":
			script.cause = overLimit(ErrStack, " (RecursionError); use a loop instead of recursion")
		case "Deadlock": // of claviger._loop
			script.cause = ErrUnsettled
		}
	}
	return err
}
