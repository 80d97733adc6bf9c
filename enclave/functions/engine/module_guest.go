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

// guest is what the instance of a module has beside that of a script.
type guest struct {
	module  *module
	globals []api.MutableGlobal
	used    bool
	guestCall
}

// guestCall lasts for one load or call.
type guestCall struct {
	ctx     context.Context
	st      *state
	process wasi.Process
	stack   nativeStack // of the export that runs
	blocks  blocks
	vars    map[string][]byte
	varSize int

	function      string
	input, output []byte
	inputBlock    uint64
	outputAt      uint64 // the address of output while it lies in a block, or 0
	thrown        *ScriptError
	refusal       string    // of the last operation that was refused
	lines         [2][]byte // the unfinished lines of standard output and error
	response      responseHead
	ignoreRandom  bool
}

func (g *guest) begin(ctx context.Context, st *state, process wasi.Process) {
	g.used, g.guestCall = true, guestCall{ctx: ctx, st: st, process: process}
}

func (g *guest) end() {
	g.blocks.freeAll()
	g.guestCall = guestCall{}
}

func (g *guest) runAll(exports []string) error {
	for _, name := range exports {
		if err := g.run(name); err != nil {
			return err
		}
	}
	return nil
}

// errExited reports proc_exit(0), which Extism takes for the end of a function.
var errExited = errors.New("engine: the module exited")

// run calls an export. It fails as Extism's do: by an error that it sets, or by a result other than 0.
func (g *guest) run(export string) error {
	st := g.st
	// The function is not kept. It owns a native stack, which large frames grow to megabytes before a call counts as deep.
	f := st.in.mod.ExportedFunction(export)
	g.stack = nativeStackOf(f)
	var status [1]uint64
	err := f.CallWithStack(g.ctx, status[:])
	g.copyOutput()
	g.flush(0)
	g.flush(1)
	switch {
	case err != nil:
		st.stop = g.explain(err)
		return st.stop
	case g.thrown != nil:
		g.thrown.cause = st.hostCause()
		return g.thrown
	case uint32(status[0]) != 0:
		return &ScriptError{Name: "Error", Message: fmt.Sprintf("%s returned %d", export, int32(status[0])), cause: st.hostCause()}
	}
	return nil
}

// explain turns a trap or a halt into the error for the caller.
func (g *guest) explain(err error) error {
	st := g.st
	reason, _, _ := strings.Cut(err.Error(), "\n")
	reason, trapped := strings.CutPrefix(reason, "wasm error: ")
	// Most compilers keep a stack pointer in the first mutable global. Only this message relies on that.
	underflow := reason == "out of bounds memory access" && len(g.globals) > 0 && g.globals[0].Type() == api.ValueTypeI32 && int32(g.globals[0].Get()) < 0
	switch {
	case st.stop == ErrStack, st.stop == nil && (reason == "stack overflow" || underflow):
		return overLimit(ErrStack, "; use a loop instead of recursion")
	case st.stop == errExited && (st.host == nil || g.thrown != nil):
		return errorOr(g.failure(), badModule("RuntimeError", "the module exited while it started; build a library, not a command"))
	case st.stop != nil:
		return st.stop
	case !trapped:
		return ErrTrap
	case g.module.isCommand() && g.function != exportMain:
		reason += "; it is a command, whose other exports may need a library: " + howToBuildLibrary
	}
	return g.crashed("the module trapped: " + reason)
}

func (g *guest) failure() error {
	if g.thrown == nil {
		return nil
	}
	return g.thrown
}

// crashed is the error of a module that gave up. Runtimes do that when they get no more memory.
func (g *guest) crashed(message string) error {
	if g.st.in.denied.Get() != 0 {
		return ErrMemory
	}
	return errorOr(g.failure(), &ScriptError{Name: "RuntimeError", Message: message + "; the log may say why", cause: g.st.hostCause()})
}

// fault ends the call because the module has misused an import.
func (g *guest) fault(format string, args ...any) {
	g.st.halt(badModule("RuntimeError", format, args...))
}

// memory returns what memory.size reports. The instance may have more.
func (g *guest) memory() []byte {
	view, _ := g.st.in.mem.Read(0, uint32(g.st.in.pages.Get())*pageSize)
	return view
}

func wasiImport(f wasi.Function) func(*guest, []uint64) {
	return func(g *guest, stack []uint64) {
		g.st.pause()
		stack[0] = f.Call(&g.process, g, g.memory(), stack)
	}
}

// Now implements wasi.System.
func (g *guest) Now() time.Time { return g.st.clock() }

// Sleep implements wasi.System. The clock jumps, as it does for a script's timers.
func (g *guest) Sleep(d time.Duration) {
	const longest = 1 << 31 * time.Millisecond
	if d > longest-g.st.ahead {
		g.st.halt(overLimit(ErrUnsettled, "; the module waits for more than 24 days"))
	}
	g.st.ahead += d
}

// Random implements wasi.System.
func (g *guest) Random(p []byte) {
	st := g.st
	for piece := range slices.Chunk(p, maxRandom) {
		if st.pause(); st.host == nil {
			st.drawn = st.drawn || !g.ignoreRandom
			_, _ = rand.Read(piece) // it never fails
		} else if err := st.host.Random(piece); err != nil {
			st.halt(errors.Join(ErrHost, err))
		}
	}
}

// Print implements wasi.System. It logs by line.
func (g *guest) Print(fd uint32, text []byte) {
	line := &g.lines[fd-1]
	for part := range bytes.Lines(text) {
		*line = append(*line, part[:min(len(part), maxLogLine+1-len(*line))]...)
		if part[len(part)-1] == '\n' {
			g.flush(fd - 1)
			g.st.pause()
		}
	}
}

func (g *guest) flush(stream uint32) {
	if len(g.lines[stream]) > 0 {
		g.st.logs.add([]string{"log", "error"}[stream], g.lines[stream])
		g.lines[stream] = g.lines[stream][:0]
	}
}

// Exit implements wasi.System.
func (g *guest) Exit(code uint32) {
	if code == 0 {
		g.st.halt(errExited)
	}
	g.st.halt(g.crashed(fmt.Sprintf("the module exited with code %d", code)))
}
