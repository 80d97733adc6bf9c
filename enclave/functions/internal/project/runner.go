package project

import (
	"context"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Runner runs programs.
type Runner interface {
	// Largest returns the maximum memory in bytes that a loaded program retains, not counting the compiled code of a
	// module.
	Largest() int64
	// Concurrency returns how many calls can run at once. Further calls wait.
	Concurrency() int
	// Trim frees memory that is cached for later calls, and reports whether there was any.
	Trim(ctx context.Context) bool
}

// Program is a loaded bundle. Every call starts from the same state.
type Program interface {
	Call(ctx context.Context, function string, args []byte, host engine.Host) (engine.Result, error)
	Exports() []string
	// Size returns the memory in bytes that the program retains.
	Size() int64
	Close(ctx context.Context)
}

// ImageRunner is a Runner whose programs have their own limits, and can start from a memory image without evaluating
// their code. LoadImage returns engine.ErrImage for an image that is not compatible. Runners that return the same
// ImageID can load each other's images.
type ImageRunner interface {
	LoadWithin(ctx context.Context, b engine.Bundle) (Program, error)
	LoadImage(b engine.Bundle, image []byte) (Program, error)
	ImageID(b engine.Bundle) ([32]byte, error)
}

// compiler is a Runner that can do the slow part of a load in advance.
type compiler interface {
	Compile(ctx context.Context, b engine.Bundle) (release func(), err error)
}

// imageProgram is a Program of an ImageRunner.
type imageProgram interface {
	Image() ([]byte, error)
}

// programOverhead bounds the memory that a program retains in addition to its snapshot: names, log lines and tables.
const programOverhead = 256 << 10

// EngineRunner is the Runner that uses package engine.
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

// logsOf converts the engine's log lines to their wire format.
func logsOf(lines []engine.LogLine) (logs []wire.LogMessage) {
	for _, l := range lines {
		logs = append(logs, wire.LogMessage(l))
	}
	return logs
}

// engineLimits converts a project's limits to those that the Runner enforces. If the operator has not configured any
// largest limits, unset limits stay zero, so that the Runner's own defaults apply.
func engineLimits(l, largest wire.Limits) engine.Limits {
	snapshot := int(l.Snapshot) // read before WithDefaults, so that an unset snapshot limit always stays zero
	if largest != (wire.Limits{}) {
		l = wire.WithDefaults(l)
	}
	return engine.Limits{
		Snapshot: snapshot,
		Memory:   int(l.Memory),
		Deadline: l.Time,
		Request:  int(l.Arguments),
		Response: int(l.Result),
	}
}
