package functions

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// deaf is a register that does what it is asked, and answers when nobody waits any more.
type deaf struct {
	persist.Register
	on *atomic.Bool
}

func (d deaf) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	err := d.Register.Swap(ctx, version, digest)
	if d.on.Load() {
		<-ctx.Done()
		return ctx.Err()
	}
	return err
}

// A call whose changes may be there is not refused: its caller would make it again.
func TestUnconfirmedCallsAreUnknown(t *testing.T) {
	for _, shared := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var on atomic.Bool
			s := newSite(t, 1, func(c *Config) {
				registers := c.Registers
				c.Registers = func(id ProjectID) persist.Register { return deaf{registers(id), &on} }
				if !shared {
					c.Table, c.Address = nil, ""
				}
			})
			c := s.client("p", "v1")
			if _, err := c.Deploy(t.Context(), s.owner, "p", []byte("v1"), 1); err != nil {
				t.Fatal(err)
			}
			on.Store(true)
			_, err := c.Call(t.Context(), "add", args("count"))
			on.Store(false)
			if !errors.Is(err, ErrUnknown) || errors.Is(err, ErrRefused) {
				t.Errorf("shared %v: %v", shared, err)
			}
			if got := call(t, c, "get", "count"); got != `"x"` {
				t.Errorf("shared %v: it has added %s", shared, got)
			}
		})
	}
}

// forked is a register whose answer comes when others have gone on.
type forked struct {
	persist.Register
	on *func()
}

func (f forked) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	err := f.Register.Swap(ctx, version, digest)
	if others := *f.on; others != nil && err == nil {
		*f.on = nil
		others()
		return persist.ErrConflict
	}
	return err
}

// The machine's host copies the files when a call has changed them, and lets another runtime go on with the copy. The call has happened there.
func TestForkedCallsAreUnknown(t *testing.T) {
	t.Parallel()
	var others func()
	files := persisttest.NewFiles()
	w := newSite(t, 1, func(c *Config) {
		registers := c.Registers
		c.Files, c.Table, c.Address = files, nil, ""
		c.Registers = func(id ProjectID) persist.Register { return forked{registers(id), &others} }
	}).world
	w.deploy("p", "v1", 1)
	var other *Client
	others = func() {
		cfg := w.cfg
		cfg.Files = files.Clone()
		next := &world{t: t, cfg: cfg, runner: w.runner, owner: w.owner, target: w.target}
		next.start()
		other = next.client("p", "v1")
		call(t, other, "put", "k", "v")
	}
	if _, err := w.client("p", "v1").Call(t.Context(), "add", args("count")); !errors.Is(err, ErrUnknown) || errors.Is(err, ErrRefused) {
		t.Errorf("its caller is told %v", err)
	}
	if got := call(t, other, "get", "count"); got != `"x"` {
		t.Errorf("there it has added %s", got)
	}
}
