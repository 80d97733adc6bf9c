package engine

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wasi"
	"github.com/tetratelabs/wazero/api"
)

// guest is the additional state of an instance that runs a WebAssembly module instead of the JavaScript engine.
type guest struct {
	module  *module
	globals []api.MutableGlobal // the module's own mutable globals
	used    bool                // a load or a call has run in this instance
	guestCall
}

// guestCall is the part of a guest that lasts for one load or one call.
type guestCall struct {
	ctx     context.Context
	st      *callState
	process wasi.Process
	stack   nativeStack // of the export that is running
	blocks  blocks
	vars    map[string][]byte // Extism's variables
	varSize int               // bytes that are charged for vars

	function      string // the name of the function that is being called
	input, output []byte
	inputBlock    uint64 // the address of input
	outputAt      uint64 // the address of output while it is still in a block, otherwise 0
	thrown        *ScriptError
	refusal       string       // why the last refused operation failed, for last_error
	lines         [2][]byte    // the unfinished lines of standard output and standard error
	response      responseHead // the head of the last response to http_request
	ignoreRandom  bool         // set by ignore_random: random numbers drawn during the load then do not prevent a snapshot
}

func (g *guest) beginCall(ctx context.Context, st *callState, process wasi.Process) {
	g.used = true
	g.guestCall = guestCall{ctx: ctx, st: st, process: process}
}

func (g *guest) endCall() {
	g.blocks.freeAll()
	g.guestCall = guestCall{}
}

func (g *guest) runExports(exports []string) error {
	for _, name := range exports {
		if err := g.runExport(name); err != nil {
			return err
		}
	}
	return nil
}

// errExited reports a call of proc_exit(0), which Extism treats as a normal return from the function.
var errExited = errors.New("engine: the module exited")

// runExport calls an exported function. As in Extism, the function fails by setting an error or by returning a non-zero
// status.
func (g *guest) runExport(export string) error {
	st := g.st
	// Do not cache the function. It owns a native stack, which large frames can grow to megabytes before the call counts
	// as deep.
	f := st.in.mod.ExportedFunction(export)
	g.stack = nativeStackOf(f)
	var status [1]uint64
	err := f.CallWithStack(g.ctx, status[:])
	g.copyOutput()
	g.flushLine(0) // standard output
	g.flushLine(1) // standard error
	switch {
	case err != nil:
		st.haltErr = g.explainTrap(err)
		return st.haltErr
	case g.thrown != nil:
		g.thrown.cause = st.hostCause()
		return g.thrown
	case uint32(status[0]) != 0:
		return &ScriptError{Name: "Error", Message: fmt.Sprintf("%s returned %d", export, int32(status[0])), cause: st.hostCause()}
	}
	return nil
}

// explainTrap converts the error of a trapped or halted export into the error for the caller.
func (g *guest) explainTrap(err error) error {
	st := g.st
	reason, _, _ := strings.Cut(err.Error(), "\n")
	reason, trapped := strings.CutPrefix(reason, "wasm error: ")
	overflowed := reason == "stack overflow" || (reason == "out of bounds memory access" && g.stackPointerUnderflowed())
	switch {
	case st.haltErr == ErrStack, st.haltErr == nil && overflowed:
		return overLimit(ErrStack, "; use a loop instead of recursion")
	case st.haltErr == errExited && (st.host == nil || g.thrown != nil): // it exited during the load, or after an error
		return errorOr(g.thrownError(), badModule("RuntimeError", "the module exited while it started; build a library, not a command"))
	case st.haltErr != nil:
		return st.haltErr
	case !trapped:
		return ErrTrap
	case g.module.isCommand() && g.function != exportMain:
		reason += "; it is a command, whose other exports may need a library: " + howToBuildLibrary
	}
	return g.crashError("the module trapped: " + reason)
}

// stackPointerUnderflowed reports whether the module's stack in linear memory seems to have grown past address 0. Most
// compilers keep the stack pointer in the first mutable global. Only the choice of an error message relies on that.
func (g *guest) stackPointerUnderflowed() bool {
	return len(g.globals) > 0 && g.globals[0].Type() == api.ValueTypeI32 && int32(g.globals[0].Get()) < 0
}

// thrownError returns the error that the module has set, or an untyped nil.
func (g *guest) thrownError() error {
	if g.thrown == nil {
		return nil
	}
	return g.thrown
}

// crashError returns the error for a module that trapped or aborted. That is ErrMemory if growing the memory was refused,
// because language runtimes abort when they cannot get more memory.
func (g *guest) crashError(message string) error {
	if g.st.in.denied.Get() != 0 {
		return ErrMemory
	}
	return errorOr(g.thrownError(), &ScriptError{Name: "RuntimeError", Message: message + "; the log may say why", cause: g.st.hostCause()})
}

// haltForMisuse ends the call because the module has misused an import.
func (g *guest) haltForMisuse(format string, args ...any) {
	g.st.halt(badModule("RuntimeError", format, args...))
}

// visibleMemory returns the linear memory, up to the size that memory.size reports. The real memory may be larger.
func (g *guest) visibleMemory() []byte {
	view, _ := g.st.in.mem.Read(0, uint32(g.st.in.pages.Get())*pageSize)
	return view
}

// wasiImport adapts a WASI function to the signature of hostFunction.run.
func wasiImport(f wasi.Function) func(*guest, []uint64) {
	return func(g *guest, stack []uint64) {
		g.st.checkpoint()
		stack[0] = f.Call(&g.process, g, g.visibleMemory(), stack)
	}
}

// Now implements wasi.System.
func (g *guest) Now() time.Time { return g.st.scriptTime() }

// Sleep implements wasi.System. It advances the virtual clock without waiting, as a script's timers do.
func (g *guest) Sleep(d time.Duration) {
	const longest = 1 << 31 * time.Millisecond
	if d > longest-g.st.clockSkip {
		g.st.halt(overLimit(ErrUnsettled, "; the module waits for more than 24 days"))
	}
	g.st.clockSkip += d
}

// Random implements wasi.System.
func (g *guest) Random(p []byte) {
	st := g.st
	for piece := range slices.Chunk(p, maxRandom) {
		st.checkpoint()
		if st.host == nil { // the module is loading
			st.drewRandom = st.drewRandom || !g.ignoreRandom
			_, _ = rand.Read(piece) // it never fails
		} else if err := st.host.Random(piece); err != nil {
			st.halt(errors.Join(ErrHost, err))
		}
	}
}

// Print implements wasi.System. It writes each complete line to the log.
func (g *guest) Print(fd uint32, text []byte) {
	line := &g.lines[fd-1] // the descriptors 1 and 2 are the streams 0 and 1
	for part := range bytes.Lines(text) {
		room := maxLogLine + 1 - len(*line) // one extra byte makes the log mark the line as truncated
		*line = append(*line, part[:min(len(part), room)]...)
		if part[len(part)-1] == '\n' {
			g.flushLine(fd - 1)
			g.st.checkpoint()
		}
	}
}

// streamLogLevels are the log levels of standard output and standard error.
var streamLogLevels = [2]string{"log", "error"}

// flushLine logs the buffered line of standard output (stream 0) or standard error (stream 1).
func (g *guest) flushLine(stream uint32) {
	if len(g.lines[stream]) > 0 {
		g.st.logs.add(streamLogLevels[stream], g.lines[stream])
		g.lines[stream] = g.lines[stream][:0]
	}
}

// Exit implements wasi.System.
func (g *guest) Exit(code uint32) {
	if code == 0 {
		g.st.halt(errExited)
	}
	g.st.halt(g.crashError(fmt.Sprintf("the module exited with code %d", code)))
}
