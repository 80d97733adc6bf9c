package project

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Runner runs programs.
type Runner interface {
	// Largest is the most bytes that a loaded program keeps, beside the compiled code of a module.
	Largest() int64
	// Concurrency is how many calls run at once. Others wait.
	Concurrency() int
	// Trim gives back memory that is kept for later calls, and reports whether there was any.
	Trim(ctx context.Context) bool
}

// Program is a loaded bundle. Every call starts from the same state.
type Program interface {
	Call(ctx context.Context, function string, args []byte, host engine.Host) (engine.Result, error)
	Exports() []string
	// Size is the bytes that the program keeps.
	Size() int64
	Close(ctx context.Context)
}

// ImageRunner is a Runner whose programs have limits of their own, and can start from an image without evaluating their code. LoadImage returns
// engine.ErrImage for an image that does not fit. Runners with the same ImageID take each other's images.
type ImageRunner interface {
	LoadWithin(ctx context.Context, b engine.Bundle) (Program, error)
	LoadImage(b engine.Bundle, image []byte) (Program, error)
	ImageID(b engine.Bundle) ([32]byte, error)
}

// compiler is a Runner that can do the slow part of a load ahead.
type compiler interface {
	Compile(ctx context.Context, b engine.Bundle) (release func(), err error)
}

// imageProgram is a Program of an ImageRunner.
type imageProgram interface {
	Image() ([]byte, error)
}

// programOverhead bounds what a program keeps beside its snapshot: names, log lines and tables.
const programOverhead = 256 << 10

// EngineRunner runs JavaScript.
type EngineRunner struct{ *engine.Engine }

// LoadWithin implements ImageRunner.
func (r EngineRunner) LoadWithin(ctx context.Context, b engine.Bundle) (Program, error) {
	return asProgram(r.Engine.Load(ctx, b))
}

// LoadImage implements ImageRunner.
func (r EngineRunner) LoadImage(b engine.Bundle, image []byte) (Program, error) {
	return asProgram(r.Engine.LoadImage(b, image))
}

// Largest implements Runner.
func (r EngineRunner) Largest() int64 { return int64(r.Limits().Snapshot) + programOverhead }

type engineProgram struct{ *engine.Program }

func asProgram(p *engine.Program, err error) (Program, error) {
	if err != nil {
		return nil, err
	}
	return engineProgram{p}, nil
}

func (p engineProgram) Size() int64 { return int64(p.Program.Size()) + programOverhead }

// evaluate loads a bundle without an image.
func (pl *Pool) evaluate(ctx context.Context, b engine.Bundle) (Program, func(), error) {
	// Modules wait for the compiler without a place among the loads, or slow ones would keep all other projects from opening.
	if runner, ok := pl.Runner.(compiler); ok {
		release, err := runner.Compile(ctx, b)
		if err != nil {
			return nil, nil, err
		}
		defer release()
	}
	return pl.Load(ctx, func() (Program, error) {
		if runner, ok := pl.Runner.(ImageRunner); ok {
			return runner.LoadWithin(ctx, b)
		}
		return pl.Evaluate(ctx, b.Code)
	})
}

// reserveCode takes the rest of a program's size. Compiled code can make a program larger than Runner.Largest.
func (pl *Pool) reserveCode(ctx context.Context, size, reserved int64) error {
	if size > pl.Budget.Limit() {
		return programTooLarge{size, pl.Budget.Limit()}
	}
	return pl.Reserve(ctx, size-reserved)
}

// programTooLarge is an overLimit.
type programTooLarge struct{ size, limit int64 }

func (programTooLarge) OverLimit()    {}
func (programTooLarge) Unwrap() error { return engine.ErrTooLarge }

func (e programTooLarge) Error() string {
	return fmt.Sprintf("the program takes about %d MiB, and this function host has %d MiB for all projects; ask who runs it to raise limits.memory_mib",
		e.size>>20, e.limit>>20)
}

// logsOf converts the engine's lines.
func logsOf(lines []engine.LogLine) (logs []wire.LogMessage) {
	for _, l := range lines {
		logs = append(logs, wire.LogMessage(l))
	}
	return logs
}

// engineLimits are what the Runner enforces. If the operator has set no largest limits, the Runner's own are the defaults.
func engineLimits(l, largest wire.Limits) engine.Limits {
	snapshot := int(l.Snapshot)
	if largest != (wire.Limits{}) {
		l = wire.WithDefaults(l)
	}
	return engine.Limits{Snapshot: snapshot, Memory: int(l.Memory), Deadline: l.Time, Request: int(l.Arguments), Response: int(l.Result)}
}
