package engineapi

import (
	"bytes"
	"context"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
)

// synctest fails a test that leaves a goroutine behind, so the tests that use it also show that no coroutine leaks.

// goroutineOf runs a task with OnOwnStack, and returns the id of its goroutine. small is whether the task reports a small stack.
func goroutineOf(ctx context.Context, small bool) (id string) {
	OnOwnStack(ctx, func() bool {
		trace := make([]byte, 64)
		id = string(bytes.Fields(trace[:runtime.Stack(trace, false)])[1])
		return small
	})
	return id
}

// A coroutine is reused only for contexts from Stacks.Use, only while its stack is small, and only until the last user leaves.
func TestOnlySmallStacksOfUsersAreKept(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var s Stacks
		ctx, leave := s.Use(t.Context())
		first := goroutineOf(ctx, true)
		if goroutineOf(t.Context(), true) == first {
			t.Error("a context that is not from Use got the kept coroutine")
		}
		if goroutineOf(ctx, false) != first {
			t.Error("the coroutine was not kept")
		}
		if goroutineOf(ctx, true) == first {
			t.Error("the large stack was kept")
		}
		leave()
		if first = goroutineOf(ctx, true); goroutineOf(ctx, true) == first {
			t.Error("a coroutine was kept after the last user had left")
		}
	})
}

func TestIdleStacksAreBounded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var s Stacks
		var calls sync.WaitGroup
		var leaves []func()
		finish := make(chan struct{})
		for range 2 * maxIdleStacks {
			ctx, leave := s.Use(t.Context())
			leaves = append(leaves, leave)
			calls.Go(func() { OnOwnStack(ctx, func() bool { <-finish; return true }) })
		}
		synctest.Wait()
		close(finish)
		calls.Wait()
		for i, leave := range leaves {
			if want := min(maxIdleStacks, len(leaves)-i); len(s.idle) != want {
				t.Errorf("%d idle coroutines for %d users, want %d", len(s.idle), len(leaves)-i, want)
			}
			leave()
		}
	})
}

func TestOnOwnStackPassesPanics(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, leave := new(Stacks).Use(t.Context())
		defer leave()
		kept := goroutineOf(ctx, true)
		defer func() {
			if cause := recover(); cause != "inside" {
				t.Errorf(`recovered %v, want the task's panic "inside"`, cause)
			}
			if next := goroutineOf(ctx, true); next == "" || next == kept {
				t.Errorf("the next task ran in goroutine %q, and the panic was in %s, want a new goroutine", next, kept)
			}
		}()
		OnOwnStack(ctx, func() bool { panic("inside") })
	})
}

// A caller that is locked to its OS thread shares no coroutine with others. The Go runtime would end the process if it did.
func TestCallerOnALockedThread(t *testing.T) {
	t.Parallel()
	ctx, leave := new(Stacks).Use(t.Context())
	defer leave()
	kept := goroutineOf(ctx, true)
	runtime.LockOSThread()
	own := goroutineOf(t.Context(), true)
	runtime.UnlockOSThread()
	if own == kept || goroutineOf(ctx, true) != kept {
		t.Error("the two callers have shared a coroutine")
	}
}
