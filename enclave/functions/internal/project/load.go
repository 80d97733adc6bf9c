package project

import (
	"context"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/pause"
)

// loadReservation is the part of the memory budget that is reserved while one program is being loaded.
type loadReservation struct {
	pool          *Pool
	bytes         int64 // reserved from Pool.Budget
	moduleBytes   int64 // the part of bytes that is for a compiled WebAssembly module
	newCode       int64 // acquired from Pool.newCode, which bounds the modules that are being compiled or loaded
	replacedBytes int64 // the size of the loaded program that this one is going to replace
}

// evaluateBundle loads a bundle without using a cached memory image, and also returns the function that closes the program.
// The argument replacedBytes is the size of the project's current program, which stays loaded meanwhile.
func (pl *Pool) evaluateBundle(ctx context.Context, b engine.Bundle, replacedBytes int64) (Program, func(), error) {
	reservation := &loadReservation{pool: pl, replacedBytes: replacedBytes}
	releaseModule := func() {}
	defer func() {
		// The order matters: the engine needs free memory to cache the module of a failed load.
		reservation.release()
		releaseModule()
	}()

	// Compile a module before taking a load slot, so that slow compilations do not keep all other projects from opening.
	if runner, ok := pl.Runner.(compiler); ok {
		withReserve := b
		withReserve.Reserve = func(kept, compiling int64) error { return reservation.reserveModule(ctx, kept, compiling) }
		release, err := runner.Compile(ctx, withReserve)
		if err != nil {
			return nil, nil, err
		}
		releaseModule = release
	}

	// If the caller has given up during the compilation, finish loading anyway, so that its next call finds the program.
	if reservation.newCode > 0 && ctx.Err() != nil { // newCode is positive if a module has just been compiled
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
		defer cancel()
	}
	return reservation.loadProgram(ctx, func() (Program, error) {
		if runner, ok := pl.Runner.(ImageRunner); ok {
			return runner.LoadWithin(ctx, b)
		}
		return pl.Evaluate(ctx, b.Code)
	})
}

// Load runs a function that loads a program, within the memory budget. It returns the program, and a function that closes it
// and releases its memory.
func (pl *Pool) Load(ctx context.Context, load func() (Program, error)) (program Program, free func(), err error) {
	reservation := &loadReservation{pool: pl}
	defer reservation.release()
	return reservation.loadProgram(ctx, load)
}

// loadProgram calls load, and transfers the reservation to the resulting program. A program's size is known only once
// it is loaded, so each load reserves memory for the largest possible program. Loads that would together exceed half of
// the budget wait for a load slot, so that a burst of loads after a start does not cause calls to be refused.
func (r *loadReservation) loadProgram(ctx context.Context, load func() (Program, error)) (program Program, free func(), err error) {
	pl := r.pool
	select {
	case pl.loadSlots <- struct{}{}:
		defer func() { <-pl.loadSlots }()
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	}
	if err := r.resize(ctx, min(r.moduleBytes+pl.Runner.Largest(), pl.Budget.Limit())); err != nil {
		return nil, nil, err
	}
	program, err = load()
	if err != nil {
		return nil, nil, err
	}
	size := program.Size()
	if err := r.resize(ctx, size); err != nil {
		program.Close(context.Background())
		return nil, nil, err
	}
	r.bytes = 0 // from here on, the returned function releases the memory
	return program, func() {
		// The order matters: the engine needs free memory to cache the program's module.
		pl.Budget.Release(size)
		program.Close(context.Background())
	}, nil
}

const (
	compileMemoryTimeout = 20 * time.Second // how long a compilation waits for calls to release memory
	compileMemoryStep    = 8 << 20          // how many bytes it reserves at a time
)

// reserveModule implements engine.Bundle.Reserve. The argument kept is the bytes that the module keeps for its code, and
// compiling is the further bytes that it needs while it is being compiled.
//
// All modules that are not loaded yet share half of the budget, through Pool.newCode. A single module may take more than
// half, but no other module is compiled meanwhile. A compilation leaves a quarter of the budget to others, and up to another
// quarter to the program that it replaces. On a small host it may therefore use more memory than it has reserved.
func (r *loadReservation) reserveModule(ctx context.Context, kept, compiling int64) error {
	pl := r.pool
	limit := pl.Budget.Limit()
	if compiling == 0 || kept > limit { // the compilation is over, or resize is going to refuse the module
		// Of the memory that is already reserved (r.bytes), keep as much as the load will need, which is the module plus the
		// largest possible program. If the load were refused for lack of memory, the compiled module would soon be evicted.
		bytes := max(kept, min(r.bytes, kept+pl.Runner.Largest()))
		pl.newCode.Release(max(0, r.newCode-bytes)) // shrink the share of Pool.newCode to at most bytes
		r.moduleBytes = kept
		r.newCode = min(r.newCode, bytes)
		return r.resize(ctx, bytes)
	}

	// The compilation is starting. Reserve what it needs as far as that is available, and always at least kept. The share of
	// Pool.newCode is acquired anew, and is capped at that semaphore's size.
	available := limit/4*3 - min(r.replacedBytes, limit/4)
	bytes := max(kept, min(kept+compiling, available))
	pl.newCode.Release(r.newCode)
	r.newCode = 0
	newCode := min(bytes, limit/2)
	if err := pl.newCode.Acquire(ctx, newCode); err != nil {
		return fmt.Errorf("%w: other modules were loading: %w", engine.ErrDeadline, ctx.Err())
	}
	r.newCode = newCode
	return r.resizeInSteps(ctx, bytes)
}

// resizeInSteps is like resize, but waits up to compileMemoryTimeout for memory. It grows in steps and keeps each step. If it
// waited for the whole amount at once, new calls would take the memory that finished calls release.
func (r *loadReservation) resizeInSteps(ctx context.Context, bytes int64) error {
	began := time.Now()
	for r.bytes != bytes {
		err := r.resize(ctx, min(bytes, r.bytes+compileMemoryStep))
		if err == nil {
			continue
		}
		if time.Since(began) > compileMemoryTimeout {
			return err
		}
		if pause.For(ctx, capacityPollInterval) != nil {
			return err
		}
	}
	return nil
}

// resize grows or shrinks the reservation to the given number of bytes.
func (r *loadReservation) resize(ctx context.Context, bytes int64) error {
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

func (r *loadReservation) release() {
	r.pool.Budget.Release(r.bytes)
	r.pool.newCode.Release(r.newCode)
}

// programTooLarge reports a program that needs more than the whole memory budget. It implements overLimit.
type programTooLarge struct{ size, limit int64 }

func (programTooLarge) OverLimit()    {}
func (programTooLarge) Unwrap() error { return engine.ErrTooLarge }

func (e programTooLarge) Error() string {
	return fmt.Sprintf("the program needs about %d MiB, but this function host has %d MiB for all projects; ask its operator to raise limits.memory_mib",
		e.size>>20, e.limit>>20)
}
