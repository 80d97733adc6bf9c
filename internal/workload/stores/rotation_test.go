package stores

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/internal/workload/workloadkeys/workloadkeystest"
	"github.com/claviger/claviger/kds/api"
)

// A workload starts twice. The second start finds stores from before the rotation, although the cluster has recorded that all
// were re-encrypted. They block the retirement again.
func TestRestoredStoresBlockARetirement(t *testing.T) {
	policy, holder := workloadkeystest.NewPolicy("shop"), workloadkeys.Holder{Kind: workloadkeys.Store, Name: "app/shop"}
	policy.Rotate()
	for start := range 2 {
		keys, moved := policy.Keys(), 0
		if _, err := keys.Refresh(t.Context()); err != nil {
			t.Fatal(err)
		}
		r := &Rotation{
			Keys: keys, Log: slog.New(slog.DiscardHandler),
			Holder: func() (string, error) { return holder.Name, nil },
			List:   func(context.Context) ([]string, error) { return []string{"orders"}, nil },
			Rekey: func(context.Context, string) error {
				if moved++; policy.Retire() == nil {
					t.Errorf("start %d: version 1 is retired while a store moves", start)
				}
				return nil
			},
		}
		if err := r.runDueSteps(t.Context()); err != nil || moved != 1 || policy.Holds()[holder] != 2 {
			t.Fatalf("start %d: %d stores have moved, the holds are %v: %v", start, moved, policy.Holds(), err)
		}
	}
}

// A pass advises a backup only if it has finished a rotation, or has found an outdated store.
func TestOnlyReencryptionAdvisesABackup(t *testing.T) {
	policy := workloadkeystest.NewPolicy("shop")
	policy.Rotate()
	for _, start := range []struct {
		name       string
		storeNeeds uint64
		wantAdvice bool
	}{{"the first start", 1, true}, {"a restart", 2, false}, {"a start on a restored store", 1, true}} {
		var log bytes.Buffer
		r := &Rotation{
			Keys: policy.Keys(), Log: slog.New(slog.NewTextHandler(&log, nil)),
			Holder: func() (string, error) { return "app/shop", nil },
			List:   func(context.Context) ([]string, error) { return []string{"orders"}, nil },
		}
		r.Rekey = func(_ context.Context, store string) error {
			r.Opened(store, start.storeNeeds)
			return nil
		}
		if err := r.runDueSteps(t.Context()); err != nil {
			t.Fatalf("%s: %v", start.name, err)
		}
		if !strings.Contains(log.String(), finishedMessage) || strings.Contains(log.String(), "backup") != start.wantAdvice {
			t.Errorf("%s logs %q; want advice to make a backup: %v", start.name, &log, start.wantAdvice)
		}
	}
}

// A store that was restored under a disabled version stays unchanged and blocks the retirement. It is re-encrypted once the
// version is enabled.
func TestRotationWaitsForADisabledVersion(t *testing.T) {
	ctx, policy := t.Context(), workloadkeystest.NewPolicy("shop")
	keys, files := policy.Keys(), persisttest.NewFiles()
	rekey := func(ctx context.Context, store string) error {
		m, err := persist.OpenOrCreate(ctx, persist.Options{Files: files, Name: store, Keys: Keys{keys, store}, NoFreshnessUnsafe: true})
		if err != nil {
			return err
		}
		return errors.Join(m.Rekey(ctx), m.Close())
	}
	err := errors.Join(rekey(ctx, "old"), rekey(ctx, "moved"))
	policy.Rotate()
	_, rerr := keys.Refresh(ctx)
	if err := errors.Join(err, rerr, rekey(ctx, "moved")); err != nil {
		t.Fatal(err)
	}
	policy.Disable()
	before := bytes.Clone(files.Bytes("old.a"))
	r := &Rotation{
		Keys: keys, Rekey: rekey, Log: slog.New(slog.DiscardHandler),
		Holder: func() (string, error) { return "app/shop", nil },
		List:   func(context.Context) ([]string, error) { return []string{"old", "moved"}, nil },
	}
	if err := r.runDueSteps(ctx); !errors.Is(err, workloadkeys.ErrDisabled) || !bytes.Equal(files.Bytes("old.a"), before) || policy.Retire() == nil {
		t.Fatalf("while the version is disabled: %v", err)
	}
	if holds := policy.Holds(); holds[workloadkeys.Holder{Kind: api.HolderAsked, Name: "old"}] != 1 || len(holds) != 2 {
		t.Errorf("the holders are %v", holds)
	}
	policy.Enable()
	if err := r.runDueSteps(ctx); err != nil || policy.Holds()[workloadkeys.Holder{Kind: workloadkeys.Store, Name: "app/shop"}] != 2 {
		t.Errorf("after the version is enabled, the holders are %v: %v", policy.Holds(), err)
	}
}

// runDueSteps promises to re-encrypt the stores even if their hold cannot be recorded.
func TestStoresAreReencryptedWithoutAHold(t *testing.T) {
	policy := workloadkeystest.NewPolicy("shop")
	policy.Rotate()
	rekeyed := false
	r := &Rotation{
		Keys: policy.Keys(), Log: slog.New(slog.DiscardHandler),
		Holder: func() (string, error) { return "", errors.New("the file with the holder's name is damaged") },
		List:   func(context.Context) ([]string, error) { return []string{"orders"}, nil },
		Rekey: func(context.Context, string) error {
			rekeyed = true
			return nil
		},
	}
	if err := r.runDueSteps(t.Context()); err == nil || !rekeyed {
		t.Errorf("rekeyed: %v, error: %v; want a re-encrypted store and an error", rekeyed, err)
	}
}

// unreadableHolds makes Held fail with err, if that is set.
type unreadableHolds struct {
	*workloadkeystest.Keys
	err error
}

func (k *unreadableHolds) Held(ctx context.Context, h workloadkeys.Holder) (uint64, error) {
	if k.err != nil {
		return 0, k.err
	}
	return k.Keys.Held(ctx, h)
}

// Another process has lowered the hold for a restored copy, so the stores of this process no longer open.
func TestRenewalRaisesNoHold(t *testing.T) {
	for _, c := range []struct {
		name         string
		readErr      error
		rotatesAgain bool
	}{
		{name: "on the newest version"},
		{name: "after another rotation", rotatesAgain: true},
		{name: "with an unreadable hold", readErr: errors.New("no answer")},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				policy := workloadkeystest.NewPolicy("shop")
				policy.Rotate()
				holder := workloadkeys.Holder{Kind: workloadkeys.Store, Name: "app/shop"}
				keys := &unreadableHolds{Keys: policy.Keys()}
				var rekeyErr error
				r := &Rotation{
					Keys: keys, Log: slog.New(slog.DiscardHandler),
					Holder: func() (string, error) { return holder.Name, nil },
					List:   func(context.Context) ([]string, error) { return []string{"orders"}, nil },
					Rekey:  func(context.Context, string) error { return rekeyErr },
				}
				if err := r.runDueSteps(t.Context()); err != nil {
					t.Fatal(err)
				}

				rekeyErr = persist.ErrRolledBack
				keys.err = c.readErr
				if c.rotatesAgain {
					policy.Rotate()
				}
				if _, err := keys.Refresh(t.Context()); err != nil {
					t.Fatal(err)
				}
				if err := keys.Hold(t.Context(), holder, 1); err != nil {
					t.Fatal(err)
				}
				time.Sleep(recordInterval)
				if err := r.runDueSteps(t.Context()); err == nil {
					t.Error("the renewal reports no error")
				}
				if got := policy.Holds()[holder]; got != 1 {
					t.Errorf("the hold is on version %d, want 1", got)
				}
			})
		})
	}
}

// racingHolds calls afterRead between a read of a hold and the write that follows it.
type racingHolds struct {
	*workloadkeystest.Keys
	afterRead func()
}

func (k *racingHolds) Held(ctx context.Context, h workloadkeys.Holder) (uint64, error) {
	defer k.afterRead()
	return k.Keys.Held(ctx, h)
}

func TestHoldLoweredDuringARenewalStaysLow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		policy := workloadkeystest.NewPolicy("shop")
		policy.Rotate()
		holder := workloadkeys.Holder{Kind: workloadkeys.Store, Name: "app/shop"}
		keys := &racingHolds{Keys: policy.Keys(), afterRead: func() {}}
		r := &Rotation{
			Keys: keys, Log: slog.New(slog.DiscardHandler),
			Holder: func() (string, error) { return holder.Name, nil },
			List:   func(context.Context) ([]string, error) { return []string{"orders"}, nil },
			Rekey:  func(context.Context, string) error { return nil },
		}
		if err := r.runDueSteps(t.Context()); err != nil {
			t.Fatal(err)
		}

		keys.afterRead = func() {
			if err := keys.Hold(t.Context(), holder, 1); err != nil {
				t.Error(err)
			}
		}
		time.Sleep(recordInterval)
		if err := r.runDueSteps(t.Context()); !errors.Is(err, workloadkeys.ErrLowered) {
			t.Errorf("renewal: got %v, want ErrLowered", err)
		}
		if got := policy.Holds()[holder]; got != 1 {
			t.Errorf("the hold is on version %d, want 1", got)
		}
	})
}

// During a pass from version 2 to 3, another process opens a restored backup that needs version 1.
func TestHoldLoweredDuringAPassStaysLow(t *testing.T) {
	policy := workloadkeystest.NewPolicy("shop")
	policy.Rotate()
	holder := workloadkeys.Holder{Kind: workloadkeys.Store, Name: "app/shop"}
	keys := policy.Keys()
	r := &Rotation{
		Keys: keys, Log: slog.New(slog.DiscardHandler),
		Holder: func() (string, error) { return holder.Name, nil },
		List:   func(context.Context) ([]string, error) { return []string{"orders"}, nil },
		Rekey:  func(context.Context, string) error { return nil },
	}
	step := func(wantErr error, wantHold uint64) {
		t.Helper()
		if err := r.runDueSteps(t.Context()); !errors.Is(err, wantErr) || policy.Holds()[holder] != wantHold {
			t.Fatalf("got %v and a hold on version %d, want %v and %d", err, policy.Holds()[holder], wantErr, wantHold)
		}
	}
	step(nil, 2)

	policy.Rotate()
	if _, err := keys.Refresh(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.Rekey = func(ctx context.Context, _ string) error { return keys.Hold(ctx, holder, 1) }
	step(workloadkeys.ErrLowered, 1)

	// The next pass finds that this copy is not the current one. Once it is again, a whole pass raises the hold.
	r.Rekey = func(context.Context, string) error { return persist.ErrRolledBack }
	step(persist.ErrRolledBack, 1)
	r.Rekey = func(context.Context, string) error { return nil }
	step(nil, 3)
}

// One store holds up a pass for a day. Meanwhile, a backup of the other store is restored elsewhere.
func TestResumedPassRaisesNoHoldOverARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		policy := workloadkeystest.NewPolicy("shop")
		policy.Rotate()
		holder := workloadkeys.Holder{Kind: workloadkeys.Store, Name: "app/shop"}
		failures := map[string]error{"b": errors.New("disk full")}
		r := &Rotation{
			Keys: policy.Keys(), Log: slog.New(slog.DiscardHandler),
			Holder: func() (string, error) { return holder.Name, nil },
			List:   func(context.Context) ([]string, error) { return []string{"a", "b"}, nil },
			Rekey:  func(_ context.Context, store string) error { return failures[store] },
		}
		step := func(wantErr error, wantHold uint64) {
			t.Helper()
			if err := r.runDueSteps(t.Context()); !errors.Is(err, wantErr) || policy.Holds()[holder] != wantHold {
				t.Fatalf("got %v and a hold on version %d, want %v and %d", err, policy.Holds()[holder], wantErr, wantHold)
			}
		}
		step(failures["b"], 1)
		time.Sleep(24 * time.Hour)
		failures = map[string]error{"a": persist.ErrRolledBack}
		step(nil, 1) // ends the first pass
		step(persist.ErrRolledBack, 1)
		clear(failures)
		step(nil, 2)
	})
}
