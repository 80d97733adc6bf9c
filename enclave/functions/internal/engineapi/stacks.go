package engineapi

import (
	"context"
	"iter"
	"sync"
)

// maxIdleStacks bounds the number of idle coroutines, and so their memory. Each has a stack of at most 1 MiB, which the
// garbage collector shrinks over time.
const maxIdleStacks = 16

// Stacks keeps coroutines between calls, so that a call can reuse a stack that has already grown. The zero value is
// ready for use.
//
// Reusing a coroutine is not always safe. Go crashes if a goroutine that is locked to its thread resumes a coroutine
// that another goroutine created, and a coroutine must stay in the testing/synctest bubble in which it was created. A
// program cannot detect either situation. So the engine never keeps coroutines on its own, but only for callers that
// opt in with [Stacks.Use].
type Stacks struct {
	mu    sync.Mutex
	users int
	idle  []*coroutine // never more than there are users
}

type stacksKey struct{}

// Use registers a user of s. It returns a context whose calls share the kept coroutines, and a function that unregisters
// the user. A goroutine that makes calls with this context, or that calls that function, must not be locked to its thread.
// When the last user has unregistered, no coroutine remains.
func (s *Stacks) Use(ctx context.Context) (_ context.Context, leave func()) {
	s.addUsers(1)
	return context.WithValue(ctx, stacksKey{}, s), func() { s.addUsers(-1) }
}

func (s *Stacks) addUsers(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.users += n
	if len(s.idle) > s.users {
		s.popIdle().stop()
	}
}

// popIdle removes and returns the most recently used idle coroutine. The caller holds s.mu, and s.idle must not be empty.
func (s *Stacks) popIdle() *coroutine {
	last := len(s.idle) - 1
	c := s.idle[last]
	s.idle[last] = nil
	s.idle = s.idle[:last]
	return c
}

func (s *Stacks) takeCoroutine() *coroutine {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.idle) == 0 {
		return newCoroutine()
	}
	return s.popIdle()
}

func (s *Stacks) keepOrStop(c *coroutine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.idle) < min(s.users, maxIdleStacks) {
		s.idle = append(s.idle, c)
	} else {
		c.stop()
	}
}

// OnOwnStack runs f in a coroutine, which has its own stack. Unlike a go statement, this wakes no thread, and
// propagates a panic to the caller. The stack is freed afterwards, unless ctx comes from [Stacks.Use] and f reports
// that the stack has stayed small.
func OnOwnStack(ctx context.Context, f func() (small bool)) {
	s, ok := ctx.Value(stacksKey{}).(*Stacks)
	if !ok {
		s = new(Stacks) // has no users, and so keeps nothing
	}
	c := s.takeCoroutine()
	c.task = f
	_, alive := c.resume()
	c.task = nil
	if alive {
		s.keepOrStop(c)
	}
}

// coroutine runs its current task each time that it is resumed. It ends when a task returns false.
type coroutine struct {
	task   func() bool
	resume func() (struct{}, bool)
	stop   func()
}

func newCoroutine() *coroutine {
	c := &coroutine{}
	c.resume, c.stop = iter.Pull(func(yield func(struct{}) bool) {
		for {
			const dontTouchFrame = false
			growStack(dontTouchFrame)
			if !c.task() || !yield(struct{}{}) {
				return
			}
		}
	})
	return c
}

// growStack makes Go grow the stack in one step, while the stack is still empty. Without it, the stack would double several
// times during each call, and each time Go would look up every frame in the large tables of the translated functions.
// Callers pass false. The function's large frame is then reserved but never used, so no time is spent clearing it.
//
//go:noinline
func growStack(touchFrame bool) {
	if touchFrame {
		var frame [48 << 10]byte
		keepFrame(frame[:])
	}
}

// keepFrame prevents the compiler from removing the frame of growStack.
//
//go:noinline
func keepFrame([]byte) {}
