package persist_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/testing/clonetest"
)

// lookFunc runs look in a transaction, and returns nil if the caller may use what that has seen.
type lookFunc func(ctx context.Context, m *persist.Map, look func(*persist.Tx) error) error

func lookAndRollBack(tx *persist.Tx, err error, look func(*persist.Tx) error) error {
	if err != nil {
		return err
	}
	defer tx.Rollback()
	return look(tx)
}

var errLooked = errors.New("the callback has failed after reading")

var waysToLook = map[string]lookFunc{
	"View": func(ctx context.Context, m *persist.Map, look func(*persist.Tx) error) error {
		ran := false
		err := m.View(ctx, func(tx *persist.Tx) error {
			ran = true
			return look(tx)
		})
		if ran { // the callback may have effects, whatever View returns
			return nil
		}
		return err
	},
	"Update without changes": func(ctx context.Context, m *persist.Map, look func(*persist.Tx) error) error {
		return m.Update(ctx, look)
	},
	"Update that fails": func(ctx context.Context, m *persist.Map, look func(*persist.Tx) error) error {
		err := m.Update(ctx, func(tx *persist.Tx) error { return errors.Join(look(tx), errLooked) })
		if errors.Is(err, errLooked) {
			return nil
		}
		return err
	},
	"UpdateGrouped": func(ctx context.Context, m *persist.Map, look func(*persist.Tx) error) error {
		return m.UpdateGrouped(ctx, look)
	},
	"Begin": func(ctx context.Context, m *persist.Map, look func(*persist.Tx) error) error {
		tx, err := m.Begin(ctx)
		return lookAndRollBack(tx, err, look)
	},
	"Draft": func(ctx context.Context, m *persist.Map, look func(*persist.Tx) error) error {
		tx, err := m.Draft(ctx, 0)
		return lookAndRollBack(tx, err, look)
	},
}

func TestNoAnswerFromAnOutdatedCopy(t *testing.T) {
	t.Parallel()
	for name, way := range waysToLook {
		start := func(t *testing.T, machine *clonetest.Machine) clonetest.Process {
			m, err := machine.OpenMap(t.Context(), "map")
			if err != nil {
				t.Fatal(err)
			}
			read := func() (string, error) {
				var value []byte
				err := way(t.Context(), m, func(tx *persist.Tx) (err error) {
					value, _, err = tx.Get([]byte("k"))
					return err
				})
				return string(value), err
			}
			write := func(value string) error {
				return m.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("k"), []byte(value)) })
			}
			return clonetest.Process{Write: write, Read: read, Stop: func() { m.Close() }}
		}
		t.Run(name+" on files", func(t *testing.T) { clonetest.Run(t, start) })
		t.Run(name+" in a database", func(t *testing.T) { clonetest.RunOnTable(t, start) })
	}
}

// slowReadRegister counts its reads. Each takes a millisecond before it reaches the register, and another afterwards.
type slowReadRegister struct {
	persisttest.Register
	reads atomic.Int64
	down  atomic.Bool
}

func (r *slowReadRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	r.reads.Add(1)
	if r.down.Load() {
		<-ctx.Done()
		return 0, [32]byte{}, ctx.Err()
	}
	time.Sleep(time.Millisecond)
	defer time.Sleep(time.Millisecond)
	return r.Register.Read(ctx)
}

func withSlowReads(t *testing.T, test func(t *testing.T, m *persist.Map, r *slowReadRegister)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		key, err := secret.Random(32)
		if err != nil {
			t.Fatal(err)
		}
		r := new(slowReadRegister)
		m, err := persist.Create(t.Context(), persist.Options{Files: persisttest.NewFiles(), Name: "map", Key: key, Register: r})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		r.reads.Store(0)
		test(t, m, r)
	})
}

func lookAtNothing(*persist.Tx) error { return nil }

func putSomething(tx *persist.Tx) error { return tx.Put([]byte("k"), nil) }

func TestRequestThatCommitsMakesNoRegisterRead(t *testing.T) {
	withSlowReads(t, func(t *testing.T, m *persist.Map, r *slowReadRegister) {
		ctx := persist.Since(t.Context(), persist.Now())
		if err := errors.Join(m.Update(ctx, putSomething), m.UpdateGrouped(t.Context(), putSomething), m.View(ctx, lookAtNothing)); err != nil {
			t.Fatal(err)
		}
		if n := r.reads.Load(); n != 0 {
			t.Errorf("%d register reads, want 0", n)
		}
	})
}

// Callers that return at different times do not split into groups that take turns.
func TestReadersShareRegisterReads(t *testing.T) {
	withSlowReads(t, func(t *testing.T, m *persist.Map, r *slowReadRegister) {
		const callers, rounds = 16, 20
		var wg sync.WaitGroup
		for i := range callers {
			wg.Go(func() {
				for range rounds {
					time.Sleep(time.Duration(i) * 100 * time.Microsecond)
					if err := m.View(t.Context(), lookAtNothing); err != nil {
						t.Error(err)
					}
				}
			})
		}
		wg.Wait()
		if n := r.reads.Load(); n > rounds+2 {
			t.Errorf("%d register reads for %d rounds, want about one for each", n, rounds)
		}
	})
}

// An Update without changes must not keep the write lock while it waits for the cluster.
func TestUpdatesWithoutChangesShareRegisterReads(t *testing.T) {
	withSlowReads(t, func(t *testing.T, m *persist.Map, r *slowReadRegister) {
		var wg sync.WaitGroup
		for range 16 {
			wg.Go(func() {
				if err := m.Update(t.Context(), lookAtNothing); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if n := r.reads.Load(); n > 2 {
			t.Errorf("%d register reads, want at most 2", n)
		}
	})
}

// The Map commits before the register is read, and twice more before the answer arrives.
func TestOwnCommitsDuringARegisterRead(t *testing.T) {
	withSlowReads(t, func(t *testing.T, m *persist.Map, _ *slowReadRegister) {
		viewed := make(chan error)
		go func() { viewed <- m.View(t.Context(), lookAtNothing) }()
		for _, pause := range []time.Duration{500, 1000, 0} {
			time.Sleep(pause * time.Microsecond)
			if err := m.Update(t.Context(), putSomething); err != nil {
				t.Error(err)
			}
		}
		if err := <-viewed; err != nil {
			t.Error(err)
		}
	})
}

func TestReadsFailOnlyDuringAnOutage(t *testing.T) {
	withSlowReads(t, func(t *testing.T, m *persist.Map, r *slowReadRegister) {
		r.down.Store(true)
		if err := m.View(t.Context(), lookAtNothing); !errors.Is(err, persist.ErrRegister) {
			t.Errorf("View in an outage = %v, want ErrRegister", err)
		}
		if _, err := m.Stats(); err != nil {
			t.Errorf("Stats in an outage = %v, want nil", err)
		}
		impatient, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := m.View(impatient, lookAtNothing); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("View with a deadline = %v, want DeadlineExceeded", err)
		}

		r.down.Store(false)
		began := time.Now()
		if err := m.View(t.Context(), lookAtNothing); err != nil || time.Since(began) > time.Second {
			t.Errorf("View after the outage = %v after %v, want nil at once", err, time.Since(began))
		}
	})
}
