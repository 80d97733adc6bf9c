package persist_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// cell is a register in a fake cluster, which can be recovered from an earlier state.
type cell struct {
	mu        sync.Mutex
	now       word
	past      []word // all values so far
	epoch     uint64 // of the cluster
	confirmed uint64 // a value from an earlier epoch than this is unconfirmed
}

type word struct {
	epoch, version uint64
	digest         [32]byte
}

func (w word) newer(than word) bool {
	return w.epoch > than.epoch || (w.epoch == than.epoch && w.version > than.version)
}

// recovered resets the cell to its value at a version, as a recovery with data loss does.
func (c *cell) recovered(version uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = word{}
	for _, w := range c.past {
		if w.version <= version {
			c.now = w
		}
	}
	c.epoch++
	c.confirmed = c.epoch
}

func (c *cell) state() word {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

// clientOf is one host's client for a cell. Its receipt is the newest value that it has seen.
type clientOf struct {
	*cell
	seen word
}

func (c *clientOf) Read(context.Context) (uint64, [32]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now.version, c.now.digest, c.result()
}

func (c *clientOf) result() error {
	if c.now.newer(c.seen) {
		c.seen = c.now
	}
	if c.now.epoch < c.confirmed {
		return persist.ErrUnconfirmed
	}
	return nil
}

func (c *clientOf) set(w word) {
	w.epoch = c.epoch
	c.now, c.past = w, append(c.past, w)
}

func (c *clientOf) Swap(_ context.Context, version uint64, digest [32]byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.result(); err != nil {
		return err
	}
	switch {
	case c.now.version == version && c.now.digest == digest:
	case c.now.version+1 != version:
		return persist.ErrConflict
	default:
		c.set(word{version: version, digest: digest})
	}
	return c.result()
}

func (c *clientOf) Receipt() []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.seen == (word{}) {
		return nil
	}
	b := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, c.seen.epoch), c.seen.version)
	return append(b, c.seen.digest[:]...)
}

func (c *clientOf) Prove(_ context.Context, receipt []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.result() == nil {
		return nil
	}
	if len(receipt) != 48 {
		return persist.ErrUnconfirmed
	}
	w := word{epoch: binary.BigEndian.Uint64(receipt), version: binary.BigEndian.Uint64(receipt[8:]), digest: [32]byte(receipt[16:])}
	if !w.newer(c.now) {
		return persist.ErrUnconfirmed
	}
	c.set(w)
	return c.result()
}

// After a recovery has set a register back, the store's receipt brings it up to date, whichever operation comes first.
func TestRecoveredRegister(t *testing.T) {
	t.Parallel()
	for _, back := range []uint64{0, 1, 3, 4} {
		for first, use := range map[string]func(t *testing.T, o persist.Options, m *persist.Map) *persist.Map{
			"it goes on": func(_ *testing.T, _ persist.Options, m *persist.Map) *persist.Map { return m },
			"it is closed and opened": func(t *testing.T, o persist.Options, m *persist.Map) *persist.Map {
				m.Close()
				return mustOpen(t, o)
			},
			"its process has died": func(t *testing.T, o persist.Options, _ *persist.Map) *persist.Map {
				if o.Files != nil {
					o.Files = o.Files.(*persisttest.Files).Clone()
				}
				return mustOpen(t, o)
			},
			"another reads": func(t *testing.T, o persist.Options, m *persist.Map) *persist.Map {
				if o.Files != nil {
					return m
				}
				mustOpen(t, o).Close()
				return m
			},
		} {
			for where, o := range map[string]persist.Options{"files": {Files: persisttest.NewFiles()}, "table": {Table: new(persisttest.Table)}} {
				t.Run(fmt.Sprintf("back at %d, %s, %s", back, first, where), func(t *testing.T) {
					c := new(cell)
					o.Name, o.Key, o.Register = "store", testKey(t, 'k'), &clientOf{cell: c}
					m := mustCreate(t, o)
					for i := range 5 {
						mustPut(t, m, "n", fmt.Sprint(i))
					}
					c.recovered(back)
					o.Register = &clientOf{cell: c}
					m = use(t, o, m)
					if got := contents(t, m); got != "n=4" {
						t.Errorf("contents after the recovery = %q, want n=4", got)
					}
					mustPut(t, m, "n", "5")
					if w := c.state(); w.version != 7 {
						t.Errorf("the register is at version %d", w.version)
					}
				})
			}
		}
	}
}

// After a recovery, a host that has missed some commits must not confirm the register with its outdated receipt.
func TestOutdatedHostDoesNotConfirmARecoveredRegister(t *testing.T) {
	t.Parallel()
	for _, back := range []uint64{0, 1, 5} {
		recoveredOfMany(t, back)
	}
}

func recoveredOfMany(t *testing.T, back uint64) {
	c, table := new(cell), new(persisttest.Table)
	o := tableOptions(t, table, &clientOf{cell: c})
	late := mustCreate(t, o)
	mustPut(t, late, "n", "0")
	o.Register = &clientOf{cell: c}
	m := mustOpen(t, o)
	for i := range 6 {
		mustPut(t, m, "n", fmt.Sprint(i))
	}
	c.recovered(back)
	if got := contents(t, late); got != "n=5" {
		t.Errorf("the outdated host reads %q, want n=5", got)
	}
	mustPut(t, late, "late", "")
	if got := contents(t, m); got != "late= n=5" {
		t.Errorf("the other host reads %q, want \"late= n=5\"", got)
	}
}

// A read-only open does not change the register, even one that waits for a receipt.
func TestReadOnlyOpenPresentsNoReceipt(t *testing.T) {
	t.Parallel()
	for where, o := range map[string]persist.Options{"files": {Files: persisttest.NewFiles()}, "table": {Table: new(persisttest.Table)}} {
		c := new(cell)
		o.Name, o.Key, o.Register = "store", testKey(t, 'k'), &clientOf{cell: c}
		m := mustCreate(t, o)
		mustPut(t, m, "n", "1", "m", "2")
		mustPut(t, m, "n", "1", "m", "2")
		m.Close()
		c.recovered(1)
		before := c.state()
		o.ReadOnly, o.Register = true, &clientOf{cell: c}
		wantOpen(t, o, persist.ErrUnconfirmed)
		if c.state() != before {
			t.Errorf("%s: the register has changed", where)
		}
	}
}

// A swap that times out is retried once.
func TestRegisterTimeoutIsRetriedOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		register := &silent{Register: new(persisttest.Register)}
		m := mustCreate(t, freshOptions(t, persisttest.NewFiles(), register))
		register.left = 1
		mustPut(t, m, "a", "1")
		register.left = 2
		if err := put(t.Context(), m, "a", "2"); !errors.Is(err, persist.ErrFailed) {
			t.Errorf("a write after two timeouts = %v, want ErrFailed", err)
		}
	})
}

// silent is a register whose next answers are lost.
type silent struct {
	*persisttest.Register
	left int
}

func (r *silent) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	err := r.Register.Swap(ctx, version, digest)
	if r.left > 0 {
		r.left--
		<-ctx.Done()
		return ctx.Err()
	}
	return err
}

// unproved is a register that has fallen behind and takes no receipts.
type unproved struct{ *persisttest.Register }

func (r unproved) Read(ctx context.Context) (uint64, [32]byte, error) {
	n, digest, _ := r.Register.Read(ctx)
	return n, digest, persist.ErrUnconfirmed
}

func TestOpenFailsWhileRegisterStaysUnconfirmed(t *testing.T) {
	t.Parallel()
	for _, o := range []persist.Options{{Files: persisttest.NewFiles()}, {Table: new(persisttest.Table)}} {
		register := new(persisttest.Register)
		o.Name, o.Key, o.Register = "store", testKey(t, 'k'), register
		mustCreate(t, o).Close()
		o.Register = unproved{register}
		wantOpen(t, o, persist.ErrUnconfirmed)
	}
}
