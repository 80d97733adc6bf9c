package pcs_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/simpki/pcsserver"
)

// An attacker floods the source with requests for nonexistent platforms, on which the service hangs. Cached sets are still
// renewed, even after they have expired.
func TestFloodDoesNotBlockRenewals(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newFixtureAt(t, time.Now, nil)
		honest := b.newClient(t, nil)
		source := b.newSource(t, fetcherFunc(func(ctx context.Context, r pcs.Request) (*pcs.Set, error) {
			if r != defaultRequest() {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return honest.Fetch(ctx, r)
		}), nil)
		defer source.Close()
		if _, err := source.Get(t.Context(), defaultRequest()); err != nil {
			t.Fatal(err)
		}
		flood, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		for i := range 40 {
			r := defaultRequest()
			r.FMSPC[5] = byte(i + 1)
			wg.Go(func() { _, _ = source.Get(flood, r) })
		}
		synctest.Wait()
		other := defaultRequest()
		other.FMSPC[5] = 99
		if _, err := source.Get(t.Context(), other); !errors.Is(err, pcs.ErrBusy) {
			t.Errorf("another unknown platform: got %v, want ErrBusy", err)
		}
		before := b.currentTime()
		time.Sleep(2 * day)
		if set, err := source.Refresh(t.Context(), defaultRequest()); err != nil || set.Fetched.Sub(before) < day {
			t.Errorf("a renewal: %v", err)
		}
		time.Sleep(60 * day)
		if _, err := source.Get(t.Context(), defaultRequest()); err != nil {
			t.Errorf("a set that has expired meanwhile: %v", err)
		}
		cancel()
		wg.Wait()
	})
}

// During an outage, a damaged cache file is logged only once, and a missing file not at all.
func TestBadFileIsLoggedOnce(t *testing.T) {
	t.Parallel()
	for content, want := range map[string]int{"": 0, "damaged": 1} {
		b := newFixture(t, nil)
		b.server.Inject(pcsserver.TCBInfo, -1, pcsserver.Status(410))
		dir := t.TempDir()
		if content != "" {
			if err := os.WriteFile(filepath.Join(dir, defaultRequest().String()+".json"), []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		var log bytes.Buffer
		source := b.newSource(t, b.newClient(t, nil), func(c *pcs.SourceConfig) { c.Dir, c.Logger = dir, slog.New(slog.NewTextHandler(&log, nil)) })
		for range 3 {
			set, err := source.Get(t.Context(), defaultRequest())
			checkError(t, content, set, err, pcs.ErrGone)
		}
		if n := strings.Count(log.String(), "file not used"); n != want {
			t.Errorf("cache file %q: %d log lines, want %d:\n%s", content, n, want, &log)
		}
	}
}
