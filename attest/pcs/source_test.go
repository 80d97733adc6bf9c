package pcs_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/simpki/pcsserver"
)

// Source.Collateral has the signature that nodes and attesters need, fetches each set once, and returns copies.
func TestSourceCollateralForQuotes(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	var source func(ctx context.Context, quote []byte) (*attest.Collateral, error) = b.newSource(t, b.newClient(t, nil), nil).Collateral
	for _, tee := range []attest.TEE{attest.SGX, attest.TDX} {
		raw := b.newQuote(t, tee, "")
		q, err := attest.Parse(raw)
		if err != nil {
			t.Fatal(err)
		}
		for range 3 {
			c, err := source(t.Context(), raw)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := b.verifier.Verify(q, c, b.currentTime()); err != nil {
				t.Fatal(err)
			}
			clear(c.TCBInfo) // the caller's own copy
		}
	}
	if n := len(b.server.Requests()); n != 8 {
		t.Errorf("%d requests for two sets", n)
	}
	c, err := source(t.Context(), []byte("quote"))
	checkError(t, "no quote", c, err, pcs.ErrRequest)
}

// Concurrent callers with the same request share one fetch. A caller that gives up does not disturb the others.
func TestSingleFlight(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newFixtureAt(t, time.Now, nil)
		source := b.newSource(t, b.newClient(t, nil), nil)
		defer source.Close()
		b.server.Inject(pcsserver.TCBInfo, -1, pcsserver.Slow(time.Second))
		var wg sync.WaitGroup
		for i := range 50 {
			r := defaultRequest()
			if i%2 == 1 {
				r.Update = pcs.Early
			}
			wg.Go(func() {
				if set, err := source.Get(t.Context(), r); err != nil || set.Request != r {
					t.Errorf("Get(%s) = %+v, %v; want a set for that request", r, set, err)
				}
			})
		}
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			defer cancel()
			set, err := source.Get(ctx, defaultRequest())
			checkError(t, "impatient", set, err, pcs.ErrTimeout)
		})
		wg.Wait()
		if n := b.countRequests(pcsserver.TCBInfo); n != 2 {
			t.Errorf("%d fetches for two requests", n)
		}
	})
}

// A source runs at most 32 fetches at once, because unverified quotes can name any number of platforms.
func TestTooManyFlights(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newFixtureAt(t, time.Now, nil)
		source := b.newSource(t, b.newClient(t, nil), nil)
		defer source.Close()
		b.server.Inject(pcsserver.TCBInfo, -1, pcsserver.Slow(time.Second))
		var wg sync.WaitGroup
		var mu sync.Mutex
		busy := 0
		for i := range 100 {
			r := defaultRequest()
			r.FMSPC[5] = byte(i)
			wg.Go(func() {
				_, err := source.Get(t.Context(), r)
				mu.Lock()
				defer mu.Unlock()
				if errors.Is(err, pcs.ErrBusy) {
					busy++
				} else if err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if n := b.countRequests(pcsserver.TCBInfo); n != 32 || busy != 68 {
			t.Errorf("%d fetches and %d refusals, want 32 and 68", n, busy)
		}
	})
}

// TestRenewal follows a set through a month: renewed in the background each day, served while the service is down, and
// refused once it has expired.
func TestRenewal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newFixtureAt(t, time.Now, nil)
		var log bytes.Buffer
		source := b.newSource(t, b.newClient(t, nil), func(c *pcs.SourceConfig) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
		defer source.Close()
		get := func() time.Time {
			t.Helper()
			set, err := source.Get(t.Context(), defaultRequest())
			if err != nil {
				t.Fatal(err)
			}
			synctest.Wait() // for what goes on in the background
			return set.Report.Set.TCBInfoIssueDate
		}
		first := get()
		time.Sleep(17 * time.Hour)
		get()
		if b.countRequests(pcsserver.TCBInfo) != 1 {
			t.Fatal("renewed long before MaxAge")
		}
		time.Sleep(8 * time.Hour)
		if stale := get(); !stale.Equal(first) || b.countRequests(pcsserver.TCBInfo) != 2 {
			t.Fatalf("at MaxAge: issued %v, %d fetches", stale, b.countRequests(pcsserver.TCBInfo))
		}
		if fresh := get(); !fresh.Equal(first.Add(day)) {
			t.Fatalf("after the renewal: issued %v", fresh)
		}
		// During an outage the old set is served, and renewal is attempted every few minutes instead of on each call.
		b.server.Inject(pcsserver.TCBInfo, -1, pcsserver.Status(503))
		time.Sleep(25 * time.Hour)
		before := b.countRequests(pcsserver.TCBInfo)
		for range 600 {
			get()
			time.Sleep(time.Second)
		}
		time.Sleep(time.Minute) // an attempt is four requests, and the last attempt may have just begun
		if n := b.countRequests(pcsserver.TCBInfo) - before; n < 4 || n > 12 || n%4 != 0 {
			t.Errorf("%d requests in ten minutes, want 4, 8 or 12", n)
		}
		if !strings.Contains(log.String(), "using the previous set until it expires") {
			t.Error("the log does not say that the previous set is used")
		}
		time.Sleep(27 * day)
		get()
		time.Sleep(3 * day)
		set, err := source.Get(t.Context(), defaultRequest())
		checkError(t, "expired and away", set, err, pcs.ErrServer)
		// The service recovers. The cached failure expires after a few seconds.
		b.server.Inject(pcsserver.TCBInfo, 0, pcsserver.Fault{})
		set, err = source.Get(t.Context(), defaultRequest())
		checkError(t, "at once", set, err, pcs.ErrServer)
		time.Sleep(11 * time.Second)
		get()
	})
}

// After a 429, the source sends no request until Retry-After has passed.
func TestRetryAfterIsRemembered(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newFixtureAt(t, time.Now, nil)
		source := b.newSource(t, b.newClient(t, nil), nil)
		defer source.Close()
		b.server.Inject(pcsserver.TCBInfo, -1, pcsserver.RetryAfter(429, "120"))
		for range 119 {
			set, err := source.Get(t.Context(), defaultRequest())
			checkError(t, "limited", set, err, pcs.ErrRateLimited)
			time.Sleep(time.Second)
		}
		if n := b.countRequests(pcsserver.TCBInfo); n != 1 {
			t.Errorf("%d requests in two minutes", n)
		}
		b.server.Inject(pcsserver.TCBInfo, -1, pcsserver.Fault{})
		time.Sleep(2 * time.Second)
		if _, err := source.Get(t.Context(), defaultRequest()); err != nil {
			t.Error(err)
		}
	})
}

// The disk cache survives a restart, and a damaged file is replaced by one new fetch.
func TestDiskCache(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	with := func(c *pcs.SourceConfig) { c.Dir = dir }
	// fetch gets the set from a new source, and returns how often that asked the service.
	fetch := func() int {
		t.Helper()
		before := b.countRequests(pcsserver.TCBInfo)
		if _, err := b.newSource(t, b.newClient(t, nil), with).Get(t.Context(), defaultRequest()); err != nil {
			t.Fatal(err)
		}
		return b.countRequests(pcsserver.TCBInfo) - before
	}
	if fetch() != 1 || fetch() != 0 || fetch() != 0 {
		t.Fatal("the cache does not survive a restart")
	}
	path := filepath.Join(dir, "sgx-518060000000-platform.json")
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	other, err := b.pki.Collateral(attest.SGX, [6]byte{1}, startTime)
	if err != nil {
		t.Fatal(err)
	}
	foreign, err := other.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	damaged := 0
	for name, raw := range map[string][]byte{
		"empty": {}, "half": good[:len(good)/2], "bit": flipBit(good, len(good)/3), "signature": flipBit(good, len(good)/8),
		"zeros": make([]byte, len(good)), "trailing": append(bytes.Clone(good), 'x'), "another platform's": foreign,
		"huge": bytes.Repeat([]byte{' '}, attest.MaxCollateral+1),
	} {
		if err := os.WriteFile(path, raw, 0o600); err != nil {
			t.Fatal(err)
		}
		if n := fetch(); n != 1 {
			t.Errorf("%s: %d fetches", name, n)
		}
		if again, err := os.ReadFile(path); err != nil || !bytes.Equal(again, good) {
			t.Errorf("%s: not repaired (%v)", name, err)
		}
		damaged++
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(path, 0o700); err != nil {
		t.Fatal(err)
	}
	if fetch() != 1 {
		t.Error("want one fetch when a directory has the file's name")
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if fetch() != 1 || fetch() != 0 {
		t.Error("want one fetch after the file was removed, and then none")
	}
	chain := filepath.Join(dir, "pck-platform.pem")
	for name, raw := range map[string][]byte{"no chain": nil, "other chain": other.TCBSigningChain} {
		if err := os.WriteFile(chain, raw, 0o600); err != nil {
			t.Fatal(err)
		}
		if fetch() != 1 || fetch() != 0 {
			t.Errorf("%s: not repaired", name)
		}
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 2 || damaged != 8 {
		t.Errorf("%d files: %v (%v)", len(entries), entries, err)
	}
}

// flipBit changes one bit.
func flipBit(raw []byte, at int) []byte {
	raw = bytes.Clone(raw)
	raw[at] ^= 1
	return raw
}

// TestExpiredCache restarts after the cached set has expired.
func TestExpiredCache(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	with := func(c *pcs.SourceConfig) { c.Dir = dir }
	if _, err := b.newSource(t, b.newClient(t, nil), with).Get(t.Context(), defaultRequest()); err != nil {
		t.Fatal(err)
	}
	b.skew.Store(int64(31 * day))
	b.server.Inject(pcsserver.TCBInfo, 1, pcsserver.Status(410))
	set, err := b.newSource(t, b.newClient(t, nil), with).Get(t.Context(), defaultRequest())
	checkError(t, "expired", set, err, pcs.ErrGone)
	if _, err := b.newSource(t, b.newClient(t, nil), with).Get(t.Context(), defaultRequest()); err != nil {
		t.Error(err)
	}
	// Reading the expired set from disk again must not evict the cached failure.
	b.skew.Store(int64(70 * day))
	b.server.Inject(pcsserver.TCBInfo, -1, pcsserver.Status(410))
	source, before := b.newSource(t, b.newClient(t, nil), with), b.countRequests(pcsserver.TCBInfo)
	for range 5 {
		set, err = source.Get(t.Context(), defaultRequest())
		checkError(t, "expired again", set, err, pcs.ErrGone)
	}
	if n := b.countRequests(pcsserver.TCBInfo) - before; n != 1 {
		t.Errorf("%d requests for five calls, want 1", n)
	}
}

// If the disk cache cannot be written, the source logs that and still returns the collateral.
func TestDiskFails(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := filepath.Join(t.TempDir(), "cache")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	var log bytes.Buffer
	source := b.newSource(t, b.newClient(t, nil), func(c *pcs.SourceConfig) {
		c.Dir, c.Logger = dir, slog.New(slog.NewTextHandler(&log, nil))
	})
	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}
	if _, err := source.Get(t.Context(), defaultRequest()); err != nil {
		t.Error(err)
	}
	if !strings.Contains(log.String(), "could not write to the disk cache") {
		t.Errorf("log: %s", &log)
	}
}

// A source verifies the set that its Fetcher returns, and computes the report itself.
func TestFetcherIsNotTrusted(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	good, err := b.newClient(t, nil).Fetch(t.Context(), defaultRequest())
	if err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		change func(*pcs.Set)
		is     error
	}{
		"other request":  {func(s *pcs.Set) { s.Request.CA = pcs.ProcessorCA }, pcs.ErrMismatch},
		"no collateral":  {func(s *pcs.Set) { s.Collateral = nil }, pcs.ErrMismatch},
		"forged":         {func(s *pcs.Set) { s.Collateral = &attest.Collateral{TCBInfo: []byte("{}")} }, pcs.ErrVerify},
		"no issuer":      {func(s *pcs.Set) { s.PCKIssuer = nil }, pcs.ErrVerify},
		"forged report":  {func(s *pcs.Set) { s.Report = nil }, nil},
		"nothing at all": {nil, pcs.ErrMismatch},
	} {
		source := b.newSource(t, fetcherFunc(func(context.Context, pcs.Request) (*pcs.Set, error) {
			if tc.change == nil {
				return nil, nil
			}
			set := *good
			tc.change(&set)
			return &set, nil
		}), nil)
		set, err := source.Get(t.Context(), defaultRequest())
		if tc.is != nil {
			checkError(t, name, set, err, tc.is)
		} else if err != nil || set.Report == nil || set.Report.Set != good.Report.Set {
			t.Errorf("%s: Get = %+v, %v; want a recomputed report", name, set, err)
		}
	}
}

// TestClose ends fetches under way and refuses later calls.
func TestClose(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newFixtureAt(t, time.Now, nil)
		source := b.newSource(t, b.newClient(t, nil), nil)
		b.server.Inject(pcsserver.TCBInfo, -1, pcsserver.Slow(time.Hour))
		var wg sync.WaitGroup
		wg.Go(func() {
			set, err := source.Get(t.Context(), defaultRequest())
			checkError(t, "waiting", set, err, pcs.ErrClosed)
		})
		synctest.Wait()
		start := time.Now()
		if err := source.Close(); err != nil {
			t.Error(err)
		}
		wg.Wait()
		if time.Since(start) != 0 {
			t.Errorf("Close took %v, want no delay", time.Since(start))
		}
		set, err := source.Get(t.Context(), defaultRequest())
		checkError(t, "after Close", set, err, pcs.ErrClosed)
		set, err = source.Refresh(t.Context(), defaultRequest())
		checkError(t, "refresh after Close", set, err, pcs.ErrClosed)
		if err := source.Close(); err != nil {
			t.Error(err)
		}
	})
}

// A flood of failing requests evicts earlier failures from memory, but not a valid set.
func TestMemoryIsBounded(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	good, err := b.newClient(t, nil).Fetch(t.Context(), defaultRequest())
	if err != nil {
		t.Fatal(err)
	}
	fetches := map[pcs.Request]int{}
	source := b.newSource(t, fetcherFunc(func(_ context.Context, r pcs.Request) (*pcs.Set, error) {
		fetches[r]++
		if r != defaultRequest() {
			return nil, fmt.Errorf("%w: platform %x", pcs.ErrNotFound, r.FMSPC)
		}
		return good, nil
	}), nil)
	for i := range 1000 {
		r := defaultRequest()
		if _, err := source.Get(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		r.FMSPC = [6]byte{1, byte(i), byte(i >> 8)}
		if _, err := source.Get(t.Context(), r); !errors.Is(err, pcs.ErrNotFound) {
			t.Fatalf("unknown platform: got %v, want ErrNotFound", err)
		}
	}
	if n := fetches[defaultRequest()]; n != 1 {
		t.Errorf("the good set was fetched %d times", n)
	}
	r := defaultRequest()
	r.FMSPC = [6]byte{1}
	if _, err := source.Get(t.Context(), r); err == nil || fetches[r] != 2 {
		t.Errorf("a thousand failures are remembered: %d fetches, %v", fetches[r], err)
	}
}

func TestSourceConfig(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	client := b.newClient(t, nil)
	for name, tc := range map[string]struct {
		config pcs.SourceConfig
		is     error
	}{
		"zero":         {pcs.SourceConfig{}, pcs.ErrConfig},
		"no verifier":  {pcs.SourceConfig{Fetcher: client}, pcs.ErrConfig},
		"no fetcher":   {pcs.SourceConfig{Verifier: b.verifier}, pcs.ErrConfig},
		"negative age": {pcs.SourceConfig{Fetcher: client, Verifier: b.verifier, MaxAge: -1}, pcs.ErrConfig},
		"update":       {pcs.SourceConfig{Fetcher: client, Verifier: b.verifier, Update: "late"}, pcs.ErrConfig},
		"no directory": {pcs.SourceConfig{Fetcher: client, Verifier: b.verifier, Dir: filepath.Join(t.TempDir(), "x")}, pcs.ErrDisk},
	} {
		source, err := pcs.NewSource(tc.config)
		checkError(t, name, nil, err, tc.is)
		if source != nil {
			t.Errorf("%s: got a source together with the error", name)
		}
	}
}

// During an outage, a running source picks up a bundle that is imported into its directory.
func TestImportWhileRunning(t *testing.T) {
	t.Parallel()
	for _, expired := range []bool{false, true} {
		b := newFixture(t, nil)
		dir := t.TempDir()
		source := b.newSource(t, b.newClient(t, func(c *pcs.Config) { c.Attempts = 1 }), func(c *pcs.SourceConfig) { c.Dir = dir })
		if expired {
			if _, err := source.Get(t.Context(), defaultRequest()); err != nil {
				t.Fatal(err)
			}
			b.skew.Store(int64(31 * day))
		}
		b.server.Inject(pcsserver.TCBInfo, -1, pcsserver.Status(503))
		set, err := source.Get(t.Context(), defaultRequest())
		checkError(t, "away", set, err, pcs.ErrServer)
		b.server.Inject(pcsserver.TCBInfo, 0, pcsserver.Fault{})
		carried, raw := b.fetchBundle(t, defaultRequest())
		b.server.Inject(pcsserver.TCBInfo, -1, pcsserver.Status(503))
		if _, err := b.openDirectory(t, dir, nil).Import(raw, carried.PCKIssuer); err != nil {
			t.Fatal(err)
		}
		before := b.countRequests(pcsserver.TCBInfo)
		if set, err = source.Get(t.Context(), defaultRequest()); err != nil || set.Report.Set != carried.Report.Set {
			t.Errorf("expired %v: %v", expired, err)
		}
		if b.countRequests(pcsserver.TCBInfo) != before {
			t.Error("the service was asked")
		}
	}
}

// Another process has saved a newer set than this source's service offers. The source returns that one, since it may
// contain a revocation.
func TestNewerSetOnDisk(t *testing.T) {
	t.Parallel()
	b := newFixture(t, nil)
	dir := t.TempDir()
	source := b.newSource(t, b.newClient(t, nil), func(c *pcs.SourceConfig) { c.Dir = dir })
	if _, err := source.Get(t.Context(), defaultRequest()); err != nil {
		t.Fatal(err)
	}
	b.skew.Add(int64(3 * day))
	newest, _ := b.fetchBundle(t, defaultRequest())
	if err := b.openDirectory(t, dir, nil).Save(newest); err != nil {
		t.Fatal(err)
	}
	b.lag.Store(int64(day)) // newer than what the source has in memory, and older than the file
	for i, get := range []func(context.Context, pcs.Request) (*pcs.Set, error){source.Refresh, source.Get} {
		set, err := get(t.Context(), defaultRequest())
		if err != nil || set.Report.Set.TCBInfoIssueDate.Before(newest.Report.Set.TCBInfoIssueDate) {
			t.Errorf("call %d did not return the newer set from the disk (error: %v)", i, err)
		}
	}
}
