package functions

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/persist"
)

// fakeClock is a host's clock that tests set.
type fakeClock struct{ ms atomic.Int64 }

func newClock() *fakeClock {
	c := new(fakeClock)
	c.ms.Store(1_800_000_000_000)
	return c
}

func (c *fakeClock) now() time.Time          { return time.UnixMilli(c.ms.Load()) }
func (c *fakeClock) advance(d time.Duration) { c.ms.Add(d.Milliseconds()) }

func TestEntriesExpire(t *testing.T) {
	t.Parallel()
	clock := newClock()
	w := newLocalWorld(t, func(c *Config) { c.Clock = clock.now })
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	empty := w.records("p")
	want := func(key, value string) {
		t.Helper()
		if got := call(t, c, "get", key); got != value {
			t.Errorf("%s is %s, want %s", key, got, value)
		}
	}
	call(t, c, "lend", "a", "1", "10s")
	call(t, c, "lend", "b", "1", "10s")
	call(t, c, "lend", "c", "1", "10s")
	call(t, c, "lend", "c", "2", "20s") // later than at first
	call(t, c, "lend", "kept", "1", "10s")
	call(t, c, "put", "kept", "2") // does not expire any more
	call(t, c, "lend", "gone", "1", "10s")
	call(t, c, "delete", "gone")
	call(t, c, "put", "gone", "2")
	clock.advance(10*time.Second - time.Millisecond)
	want("a", `"1"`)
	clock.advance(time.Millisecond)
	refused(t, c, CodeScript, "putThenThrow", "x", "y") // fails, and what has expired has still expired
	want("a", "null")
	want("b", "null")
	want("c", `"2"`)
	want("kept", `"2"`)
	want("gone", `"2"`)
	clock.advance(-time.Hour) // a host that turns back its clock brings nothing back
	want("a", "null")
	clock.advance(2 * time.Hour)
	want("c", "null")
	if n := w.records("p"); n != empty+2 {
		t.Errorf("%d records are left of what has expired", n-empty-2)
	}
}

// TestManyEntriesExpireAtOnce: more than one transaction may hold.
func TestManyEntriesExpireAtOnce(t *testing.T) {
	t.Parallel()
	clock := newClock()
	w := newLocalWorld(t, func(c *Config) { c.Clock = clock.now })
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	before, used := w.records("p"), w.host.cfg.Budget.Used()
	call(t, c, "lendMany", strings.Repeat("k", 900))
	clock.advance(time.Minute)
	if got := call(t, c, "get", "k"); got != "null" {
		t.Error(got)
	}
	if n := w.records("p"); n != before {
		t.Errorf("%d records are left", n-before)
	}
	if n := w.host.cfg.Budget.Used(); n != used {
		t.Errorf("%d bytes of the budget are not given back", n-used)
	}
}

// TestExpiryAmongReleases: the first release reads an entry that expires as any other, and what it puts in its place stays.
func TestExpiryAmongReleases(t *testing.T) {
	t.Parallel()
	clock := newClock()
	w := newLocalWorld(t, func(c *Config) { c.Clock = clock.now })
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	call(t, c, "lend", "a", "new", "1s")
	w.edit("p", func(tx *persist.Tx) error {
		if v, ok, err := tx.Get([]byte("u/a")); err != nil || !ok || string(v) != "new" {
			t.Errorf("the first release reads %q, %v, %v", v, ok, err)
		}
		return tx.Put([]byte("u/a"), []byte("old")) // all that it does to put
	})
	clock.advance(time.Minute)
	if got := call(t, c, "get", "a"); got != `"old"` {
		t.Errorf("what the first release wrote is %s", got)
	}
	clock.advance(time.Minute)
	if got := call(t, c, "get", "a"); got != `"old"` {
		t.Errorf("and later %s", got)
	}
}
