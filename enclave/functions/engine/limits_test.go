package engine

import (
	"errors"
	"runtime"
	"testing"
	"time"
)

// TestLimitsAreExact sets each limit to its minimum and maximum, and one step beyond each.
func TestLimitsAreExact(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		set          func(*Limits, int)
		lo, hi, step int
	}{
		"Memory":       {func(l *Limits, v int) { l.Memory = v }, minMemory, maxMemory, pageSize},
		"Snapshot":     {func(l *Limits, v int) { l.Snapshot = v }, 1 << 20, maxMemory, 1},
		"Code":         {func(l *Limits, v int) { l.Code = v }, 1, maxText, 1},
		"Request":      {func(l *Limits, v int) { l.Request = v }, 2, maxText, 1},
		"Response":     {func(l *Limits, v int) { l.Response = v }, 4, maxText, 1},
		"LogLines":     {func(l *Limits, v int) { l.LogLines = v }, 1, 1 << 16, 1},
		"LogBytes":     {func(l *Limits, v int) { l.LogBytes = v }, 1, 16 << 20, 1},
		"HostCalls":    {func(l *Limits, v int) { l.HostCalls = v }, 1, 1 << 24, 1},
		"HostBytes":    {func(l *Limits, v int) { l.HostBytes = v }, 1, 1 << 30, 1},
		"Deadline":     {func(l *Limits, v int) { l.Deadline = time.Duration(v) }, int(time.Millisecond), int(time.Hour), 1},
		"LoadDeadline": {func(l *Limits, v int) { l.LoadDeadline = time.Duration(v) }, int(time.Millisecond), int(time.Hour), 1},
	} {
		// A value below the minimum is accepted only if it is 0, which selects the default.
		for v, ok := range map[int]bool{c.lo: true, c.hi: true, c.hi + c.step: false, c.lo - c.step: c.lo == c.step, -c.step: false} {
			var l Limits
			c.set(&l, v)
			if _, err := defaultedLimits(l); (err == nil) != ok || (err != nil && !errors.Is(err, ErrConfig)) {
				t.Errorf("limit %s = %d: %v; want success (%t) or else ErrConfig", name, v, err, ok)
			}
		}
		// A program's limits cannot exceed the engine's.
		var most, more Limits
		c.set(&most, c.hi-c.step)
		c.set(&more, c.hi)
		most, err := defaultedLimits(most)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := limitsWithin(most, most); err != nil || got != most {
			t.Errorf("%s: the engine's own limits: %v; want them unchanged", name, err)
		}
		if _, err := limitsWithin(more, most); !errors.Is(err, ErrConfig) {
			t.Errorf("%s: more than the engine has: %v; want ErrConfig", name, err)
		}
		if got, err := limitsWithin(Limits{}, most); err != nil || got != most {
			t.Errorf("%s: the defaults of a program: %+v, %v; want %+v", name, got, err, most)
		}
	}
}

func TestConfigDefaults(t *testing.T) {
	t.Parallel()
	c, err := Config{}.withDefaults()
	n := runtime.GOMAXPROCS(0)
	if err != nil {
		t.Fatalf("apply the defaults: %v", err)
	}
	if c.Concurrency != 16*n {
		t.Errorf("default Concurrency = %d, want %d", c.Concurrency, 16*n)
	}
	if c.Large != 2*n {
		t.Errorf("default Large = %d, want %d", c.Large, 2*n)
	}
	if c.Idle != 16*n {
		t.Errorf("default Idle = %d, want %d", c.Idle, 16*n)
	}
	if c.Budget.Limit() != int64(n)*16<<20 {
		t.Errorf("default budget = %d bytes, want %d MiB", c.Budget.Limit(), 16*n)
	}
	for _, n := range []int{-1, 1, maxInstances, maxInstances + 1} {
		ok := n == 1 || n == maxInstances
		c, err := (Config{Concurrency: n, Idle: 3}).withDefaults()
		if (err == nil) != ok {
			t.Fatalf("Concurrency %d: %v, want success: %t", n, err, ok)
		}
		if ok && (c.Concurrency != n || c.Large != max(2, n) || c.Idle != 3) {
			t.Errorf("got %+v, want Concurrency %d, Large %d and Idle 3", c, n, max(2, n))
		}
		if c, err := (Config{Concurrency: 3, Idle: n, Budget: NewBudget(5)}).withDefaults(); (err == nil) != ok || (ok && (c.Idle != n || c.Budget.Limit() != 5)) {
			t.Errorf("Idle %d: %v; want the settings accepted and kept: %t", n, err, ok)
		}
	}
}

func TestLoadDeadlineDoesNotLimitTheEnginesOwnStart(t *testing.T) {
	e, err := New(t.Context(), Config{Mode: Compiler, Limits: Limits{LoadDeadline: time.Millisecond}, Code: KeptCode()})
	if err != nil {
		t.Fatal(err)
	}
	e.Close(t.Context())
}
