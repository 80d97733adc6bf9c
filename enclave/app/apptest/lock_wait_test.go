package apptest

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/app"
)

// A restarted app opens its key records just after Config.Start, and asks the cluster for their key meanwhile.
func TestCallStopsWaitingForTheKeyRecords(t *testing.T) {
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		site, shop := New(t), app.Config{Name: "shop"}
		shop.Policy = site.Policy(shop).Constraint()
		m := site.Machine("m")
		running := m.Start(shop)
		mustGet(running.App.Map(t.Context(), "orders"))(t)
		key := keyOf(t, running.App, "db", "aes-256")
		running.Stop()

		var release func()
		shop.Start = func(context.Context, *app.App) error {
			release = network.delayReplies()
			return nil
		}
		a := m.Start(shop).App
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := a.Key(ctx, "db", "aes-256"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("while the cluster does not answer: %v, want the end of the call's context", err)
		}
		release()
		if !keyOf(t, a, "db", "aes-256").Equal(key) {
			t.Error("the app has another key")
		}
	})
}

// A build without a policy asks the cluster while it adds a key to its local list. If another call waited for a sync.Mutex meanwhile,
// fake time would stand still.
func TestBuildRecordsSeveralKeysAtOnce(t *testing.T) {
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		a := New(t).Machine("m").Start(app.Config{Name: "shop"}).App
		network.latency.Store(int64(10 * time.Millisecond))
		var calls sync.WaitGroup
		for _, name := range []string{"a", "b", "c", "d"} {
			calls.Go(func() {
				if _, err := a.Key(t.Context(), name, "aes-256"); err != nil {
					t.Error(err)
				}
			})
		}
		calls.Wait()
	})
}
