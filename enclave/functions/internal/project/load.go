package project

import (
	"context"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/pause"
)

// loadRoom is the part of the budget that one load holds.
type loadRoom struct {
	pool    *Pool
	bytes   int64
	code    int64 // of bytes: those of the compiled module
	newCode int64 // of Pool.newCode
	inForce int64 // bytes of the program that this one is to replace
}

// evaluate loads a bundle without an image. The project's program of inForce bytes stays loaded meanwhile.
func (pl *Pool) evaluate(ctx context.Context, b engine.Bundle, inForce int64) (Program, func(), error) {
	room, releaseModule := &loadRoom{pool: pl, inForce: inForce}, func() {}
	defer func() {
		room.release()
		releaseModule() // second, because the engine needs room to keep the module of a failed load
	}()
	// Modules wait for the compiler without a place among the loads, or slow ones would keep all other projects from opening.
	if runner, ok := pl.Runner.(compiler); ok {
		counted := b
		counted.Reserve = func(kept, compiling int64) error { return room.reserveModule(ctx, kept, compiling) }
		release, err := runner.Compile(ctx, counted)
		if err != nil {
			return nil, nil, err
		}
		releaseModule = release
	}
	if room.newCode > 0 && ctx.Err() != nil { // the caller has left during the compilation, and its next call should find the program
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
		defer cancel()
	}
	return room.load(ctx, func() (Program, error) {
		if runner, ok := pl.Runner.(ImageRunner); ok {
			return runner.LoadWithin(ctx, b)
		}
		return pl.Evaluate(ctx, b.Code)
	})
}

// Load calls load within the budget, and returns what closes the program.
func (pl *Pool) Load(ctx context.Context, load func() (Program, error)) (program Program, free func(), err error) {
	room := &loadRoom{pool: pl}
	defer room.release()
	return room.load(ctx, load)
}

// load gives the room to the program. A program's size is known only afterwards. So each load takes room for the largest, and loads beyond
// half of the budget wait: a crowd after a start is no reason to refuse calls.
func (r *loadRoom) load(ctx context.Context, load func() (Program, error)) (program Program, free func(), err error) {
	pl := r.pool
	select {
	case pl.loading <- struct{}{}:
		defer func() { <-pl.loading }()
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	}
	if err := r.resize(ctx, min(r.code+pl.Runner.Largest(), pl.Budget.Limit())); err != nil {
		return nil, nil, err
	}
	if program, err = load(); err != nil {
		return nil, nil, err
	}
	size := program.Size()
	if err := r.resize(ctx, size); err != nil {
		program.Close(context.Background())
		return nil, nil, err
	}
	r.bytes = 0
	return program, func() {
		pl.Budget.Release(size)
		program.Close(context.Background()) // second, because the engine needs room to keep a module
	}, nil
}

const (
	compileRoomTime = 20 * time.Second // for which a compilation waits until calls have left it room
	compileRoomStep = 8 << 20          // bytes that it takes at once
)

// reserveModule implements engine.Bundle.Reserve. Modules that are not loaded yet have half of the budget, or one has more alone. A
// compilation leaves a quarter of the budget to others, and up to another quarter to the program in force. So on a small host it may
// take more than is counted.
func (r *loadRoom) reserveModule(ctx context.Context, kept, compiling int64) error {
	pl, limit := r.pool, r.pool.Budget.Limit()
	if compiling == 0 || kept > limit {
		// The compiler's room goes to the load, because the module of a refused load is soon pushed out.
		bytes := max(kept, min(r.bytes, kept+pl.Runner.Largest()))
		pl.newCode.Release(max(0, r.newCode-bytes))
		r.code, r.newCode = kept, min(r.newCode, bytes)
		return r.resize(ctx, bytes)
	}
	bytes := max(kept, min(kept+compiling, limit/4*3-min(r.inForce, limit/4)))
	pl.newCode.Release(r.newCode)
	if r.newCode = 0; pl.newCode.Acquire(ctx, min(bytes, limit/2)) != nil {
		return fmt.Errorf("%w: other modules were loading: %w", engine.ErrDeadline, ctx.Err())
	}
	r.newCode = min(bytes, limit/2)
	// It keeps each step that it gets. Or new calls would take what ended ones leave.
	for began := time.Now(); r.bytes != bytes; {
		err := r.resize(ctx, min(bytes, r.bytes+compileRoomStep))
		if err != nil && (time.Since(began) > compileRoomTime || pause.For(ctx, roomAgain) != nil) {
			return err
		}
	}
	return nil
}

func (r *loadRoom) resize(ctx context.Context, bytes int64) error {
	if limit := r.pool.Budget.Limit(); bytes > limit {
		return programTooLarge{bytes, limit}
	}
	if bytes <= r.bytes {
		r.pool.Budget.Release(r.bytes - bytes)
	} else if err := r.pool.Reserve(ctx, bytes-r.bytes); err != nil {
		return err
	}
	r.bytes = bytes
	return nil
}

func (r *loadRoom) release() {
	r.pool.Budget.Release(r.bytes)
	r.pool.newCode.Release(r.newCode)
}

// programTooLarge is an overLimit.
type programTooLarge struct{ size, limit int64 }

func (programTooLarge) OverLimit()    {}
func (programTooLarge) Unwrap() error { return engine.ErrTooLarge }

func (e programTooLarge) Error() string {
	return fmt.Sprintf("the program needs about %d MiB, but this function host has %d MiB for all projects; ask its operator to raise limits.memory_mib",
		e.size>>20, e.limit>>20)
}
