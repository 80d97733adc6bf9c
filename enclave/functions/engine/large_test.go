package engine

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// heldHost announces each kv.put on inside, and blocks it until resume.
type heldHost struct {
	*testHost
	inside, resume chan struct{}
}

func (h heldHost) KVPut(context.Context, string, []byte) error {
	h.inside <- struct{}{}
	<-h.resume
	return nil
}

const largeCode = `export const small = () => 1;
	export const wait = () => kv.put("k", "v");
	export async function large() { const a = new Uint8Array(8 << 20); await kv.put("k", "v"); return a.length }
	export async function late() { await kv.put("k", "v"); return new Uint8Array(8 << 20).length }`

// loadWithSmallBudget loads largeCode into a new engine whose budget fits the given number of small calls.
// The engine has two slots for large calls. It reserves one for calls that have used kv, so all other calls share a single slot.
func loadWithSmallBudget(t *testing.T, calls int64) *Program {
	t.Helper()
	c := Config{Mode: Compiler, Concurrency: 8, Large: 2, Limits: Limits{Deadline: time.Minute}, Code: KeptCode(), Budget: NewBudget(64 << 20)}
	e, err := New(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	p, err := e.Load(t.Context(), Bundle{Code: []byte(largeCode)})
	if err != nil {
		t.Fatal(err)
	}
	// Small calls must leave half of the budget free, so the limit is twice what they need.
	e.pool.budget.limit = 2 * calls * instanceBytes(int64(p.snap.pages*pageSize+smallCallBytes))
	t.Cleanup(func() {
		if e.largeSlots.Held(p.demand) != 0 {
			t.Error("a finished call still holds a slot for large calls")
		}
		if err := e.Close(context.Background()); err != nil {
			t.Error(err)
		}
		if n := e.pool.budget.Used(); n != 0 && len(e.pool.items) == 0 {
			t.Errorf("%d bytes are in use after all calls", n)
		}
	})
	return p
}

// Calls that need much memory queue behind each other, but do not block small calls.
func TestLargeCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := loadWithSmallBudget(t, 4)
		host := heldHost{newHost(), make(chan struct{}, 2), make(chan struct{})}
		var all sync.WaitGroup
		for range 2 {
			all.Go(func() {
				if res, err := p.Call(t.Context(), "large", []byte("[]"), host); err != nil || string(res.Value) != "8388608" {
					t.Errorf("large() = %s, %v; want 8388608", res.Value, err)
				}
			})
		}
		synctest.Wait()
		if n := len(host.inside); n != 1 {
			t.Errorf("%d large calls are at kv, want 1", n)
		}
		if _, err := p.Call(t.Context(), "small", []byte("[]"), host); err != nil {
			t.Errorf("a small call beside them: %v", err)
		}
		close(host.resume)
		all.Wait()
	})
}

// A call runs only if it fits into the budget or gets a slot for large calls. Other calls wait until their deadline.
func TestCallsTakeTheBudget(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const small = 3
		p := loadWithSmallBudget(t, small)
		host := heldHost{newHost(), make(chan struct{}, 8), make(chan struct{})}
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() {
				if _, err := p.Call(t.Context(), "wait", []byte("[]"), host); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		if n := len(host.inside); n != small+1 {
			t.Errorf("%d calls run, want %d in the budget and one beside it", n, small)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := p.Call(ctx, "small", []byte("[]"), host); !errors.Is(err, ErrDeadline) {
			t.Errorf("a call while the budget is full: %v, want ErrDeadline", err)
		}
		close(host.resume)
		all.Wait()
	})
}

// storeHost lets one call at a time use kv, as a project's transactions do.
type storeHost struct {
	*testHost
	turn  chan struct{}
	begun bool
}

func (h *storeHost) KVPut(ctx context.Context, key string, value []byte) error {
	if !h.begun {
		select {
		case h.turn <- struct{}{}:
			h.begun = true
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return h.testHost.KVPut(ctx, key, value)
}

// A call that holds the kv transaction can still grow, even if the calls that wait for it hold all slots for large calls. Otherwise
// they would deadlock.
func TestLargeCallInTransaction(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := loadWithSmallBudget(t, 1)
		// The test holds the transaction until all four calls wait. "late" is first in line for it, and needs a slot only afterwards.
		// By then, "large" has taken the only unreserved slot, and waits for the transaction too.
		turn := make(chan struct{}, 1)
		turn <- struct{}{}
		var all sync.WaitGroup
		for _, function := range []string{"late", "large", "late", "large"} {
			all.Go(func() {
				host := &storeHost{testHost: newHost(), turn: turn}
				if res, err := p.Call(t.Context(), function, []byte("[]"), host); err != nil || string(res.Value) != "8388608" {
					t.Errorf("%s() = %s, %v; want 8388608", function, res.Value, err)
				}
				if host.begun {
					<-turn
				}
			})
			synctest.Wait()
		}
		<-turn
		all.Wait()
	})
}
