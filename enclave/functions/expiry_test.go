package functions

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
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
	w := newLocalTestHost(t, func(c *Config) { c.Clock = clock.now })
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	empty := w.countRecords("p")
	want := func(key, value string) {
		t.Helper()
		if got := mustCall(t, c, "get", key); got != value {
			t.Errorf("%s is %s, want %s", key, got, value)
		}
	}
	mustCall(t, c, "lend", "a", "1", "10s")
	mustCall(t, c, "lend", "b", "1", "10s")
	mustCall(t, c, "lend", "c", "1", "10s")
	mustCall(t, c, "lend", "c", "2", "20s") // extends the expiry
	mustCall(t, c, "lend", "kept", "1", "10s")
	mustCall(t, c, "put", "kept", "2") // does not expire any more
	mustCall(t, c, "lend", "gone", "1", "10s")
	mustCall(t, c, "delete", "gone")
	mustCall(t, c, "put", "gone", "2")
	clock.advance(10*time.Second - time.Millisecond)
	want("a", `"1"`)
	clock.advance(time.Millisecond)
	expectRefusal(t, c, client.CodeScript, "putThenThrow", "x", "y") // a failed call must not bring expired entries back
	want("a", "null")
	want("b", "null")
	want("c", `"2"`)
	want("kept", `"2"`)
	want("gone", `"2"`)
	clock.advance(-time.Hour) // a host that turns back its clock brings nothing back
	want("a", "null")
	clock.advance(2 * time.Hour)
	want("c", "null")
	if n := w.countRecords("p"); n != empty+2 {
		t.Errorf("%d records of expired entries are left, want 0", n-empty-2)
	}
}

// Expired entries are all removed, even if there are more than one transaction can hold.
func TestManyEntriesExpireAtOnce(t *testing.T) {
	t.Parallel()
	clock := newClock()
	w := newLocalTestHost(t, func(c *Config) { c.Clock = clock.now })
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	before, used := w.countRecords("p"), w.host.cfg.Budget.Used()
	prefix := strings.Repeat("k", 900)
	mustCall(t, c, "lendMany", prefix)
	if mustCall(t, c, "get", prefix+"0") == "null" {
		t.Fatal("get before the expiry = null, want the stored value")
	}
	clock.advance(time.Minute)
	if got := mustCall(t, c, "get", prefix+"0"); got != "null" {
		t.Errorf("get of an expired key = %s, want null", got)
	}
	if n := w.countRecords("p"); n != before {
		t.Errorf("%d records of expired entries are left, want 0", n-before)
	}
	if n := w.host.cfg.Budget.Used(); n != used {
		t.Errorf("%d bytes of the budget are not given back", n-used)
	}
}

// The first software release knows no expiry. It can read an expiring entry, and a value that it writes over one never expires.
func TestExpiryAmongReleases(t *testing.T) {
	t.Parallel()
	clock := newClock()
	w := newLocalTestHost(t, func(c *Config) { c.Clock = clock.now })
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	mustCall(t, c, "lend", "a", "new", "1s")
	w.editStore("p", func(tx *persist.Tx) error {
		if v, ok, err := tx.Get([]byte("u/a")); err != nil || !ok || string(v) != "new" {
			t.Errorf(`the first release reads %q, %v, %v, want "new"`, v, ok, err)
		}
		return tx.Put([]byte("u/a"), []byte("old")) // a put as the first release does it
	})
	clock.advance(time.Minute)
	if got := mustCall(t, c, "get", "a"); got != `"old"` {
		t.Errorf(`what the first release wrote is %s, want "old"`, got)
	}
	clock.advance(time.Minute)
	if got := mustCall(t, c, "get", "a"); got != `"old"` {
		t.Errorf(`value another minute later = %s, want "old"`, got)
	}
}
