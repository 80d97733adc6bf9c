package app

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
)

// While the opening of one store waits for the cluster, other stores can open, callers can cancel, and the app can stop.
func TestOpeningOneStoreDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	a := newApp(t.Context(), Config{}, nil)
	slow, done, err := a.maps.lockStore(t.Context(), "slow")
	if err != nil {
		t.Fatal(err)
	}
	if _, doneToo, err := a.maps.lockStore(t.Context(), "other"); err != nil {
		t.Error(err)
	} else {
		doneToo()
	}
	hurried, giveUp := context.WithCancel(t.Context())
	giveUp()
	if _, err := a.Map(hurried, "slow"); !errors.Is(err, context.Canceled) {
		t.Errorf("a caller that gives up: %v", err)
	}

	if errs := a.maps.closeStores(); len(errs) != 0 {
		t.Errorf("closeStores = %v, want no errors", errs)
	}
	key, err := secret.New(make([]byte, 32))
	if err != nil {
		t.Fatal(err)
	}
	m, err := persist.Create(t.Context(), persist.Options{Files: persisttest.NewFiles(), Name: "slow", Key: key, NoFreshnessUnsafe: true})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	if a.maps.updateUnlessClosed(func() { slow.openMap = m }) {
		t.Error("a store that opens after the end is kept, and nobody closes it")
	}
	done()
	if _, err := a.Map(t.Context(), "late"); !errors.Is(err, persist.ErrClosed) {
		t.Errorf("a store after the end: %v", err)
	}
}

// Two goroutines each open a map, and the first applies the acceptance of a restore. For that it needs the state of the second map, which the
// other goroutine has locked. It must get that state from the other goroutine, without a deadlock.
func TestAcceptanceGetsTheStateOfAMapThatIsBeingOpened(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		ms := &newApp(ctx, Config{}, nil).maps
		_, doneOpening, err := ms.lockStore(ctx, "b")
		if err != nil {
			t.Fatal(err)
		}
		defer doneOpening()
		unlockFirst, err := ms.lockAcceptances(ctx, "a", persist.Stats{})
		if err != nil {
			t.Fatal(err)
		}

		peeked := make(chan persist.Stats, 1)
		go func() {
			defer unlockFirst()
			stats, err := ms.peekStats(ctx, "b")
			if err != nil {
				t.Error(err)
			}
			peeked <- stats
		}()
		synctest.Wait()
		if len(peeked) > 0 {
			t.Fatal("the acceptance did not wait for the goroutine that opens the other map")
		}

		unlockSecond, err := ms.lockAcceptances(ctx, "b", persist.Stats{Registered: 7, AcceptedFrom: 3})
		if err != nil {
			t.Fatal(err)
		}
		unlockSecond()
		if stats := <-peeked; stats.Registered != 7 || stats.AcceptedFrom != 3 {
			t.Errorf("the acceptance got the state %+v", stats)
		}
	})
}
