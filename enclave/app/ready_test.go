package app

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/workload/outage"
)

// faultyTable has one fault at a time.
type faultyTable struct {
	persisttest.Table
	fault atomic.Value // its name
}

func (f *faultyTable) RecentlyFull() bool { return f.fault.Load() == "full" }

func (f *faultyTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if f.fault.Load() == "away" {
		return persist.Head{}, errors.New("10.0.0.7 refuses the connection")
	}
	return f.Table.Head(ctx, store, version)
}

func (f *faultyTable) Remove(ctx context.Context, store string) error {
	if f.fault.Load() == "read-only" {
		return errors.New("10.0.0.7 is read-only")
	}
	return f.Table.Remove(ctx, store)
}

// An instance that cannot write reports whether its database or its disk is at fault, without revealing an address. It logs one line for the
// failure and one for the recovery.
func TestNotReadyWithoutWrites(t *testing.T) {
	t.Parallel()
	for fault, part := range map[string]string{"away": "database", "read-only": "database", "full": "database", "no directory": "disk"} {
		synctest.Test(t, func(t *testing.T) {
			var log bytes.Buffer
			table := new(faultyTable)
			a := newApp(t.Context(), Config{Name: "shop", NoFreshnessUnsafe: true, Logger: slog.New(slog.NewTextHandler(&log, nil))}, nil)
			a.dataDir, a.maps.stores[""] = t.TempDir(), &store{}
			if part == "database" {
				a.maps.table = table
			}
			ctx, end := context.WithCancel(t.Context())
			defer end()
			go a.watchReadiness(ctx)
			after := func(change error) error {
				if change != nil {
					t.Fatalf("change the data directory: %v", change)
				}
				time.Sleep(4 * outage.Every)
				synctest.Wait()
				return a.Ready()
			}
			if err := after(nil); err != nil {
				t.Errorf("before %s: %v", fault, err)
			}
			table.fault.Store(fault)
			if err := after(os.Remove(a.dataDir)); err == nil || !strings.HasPrefix(err.Error(), "not ready: "+part+": this") || strings.Contains(err.Error(), "10.0.0.7") {
				t.Errorf("%s: Ready = %v, want an error that names the %s but no address", fault, err, part)
			}
			table.fault.Store("")
			if err := after(os.Mkdir(a.dataDir, 0o700)); err != nil || strings.Count(log.String(), "\n") != 2 {
				t.Errorf("after %s: %v; the log has %s", fault, err, &log)
			}
		})
	}
}
