package claviger_test

import (
	"bytes"
	"context"
	"embed"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/blobs"
)

const (
	order     = "two chairs"
	chunkSize = 64 << 10 // of a stream's plaintext
	tagSize   = 16
)

func sealText(t testing.TB, keys *claviger.Keys, text string) []byte {
	t.Helper()
	blob, err := keys.Seal(t.Context(), []byte(text), nil)
	if err != nil {
		t.Fatalf("sealing: %v", err)
	}
	return blob
}

func checkOpens(t *testing.T, keys *claviger.Keys, blob []byte, want string) {
	t.Helper()
	got, err := keys.Unseal(t.Context(), blob, nil)
	if err != nil || string(got) != want {
		t.Errorf("Unseal = %.40q, %v; want %.40q", got, err, want)
	}
}

func checkError(t *testing.T, tried string, err, want error, wantText string) {
	t.Helper()
	if !errors.Is(err, want) || !strings.Contains(err.Error(), wantText) {
		t.Errorf("%s: got %v; want %q, with the text %q", tried, err, want, wantText)
	}
}

// awaitError repeats a call until it fails, and gives each attempt the timeout.
func awaitError(t *testing.T, timeout time.Duration, call func(context.Context) error) error {
	t.Helper()
	limit := time.After(time.Minute)
	for {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		err := call(ctx)
		cancel()
		if err != nil {
			return err
		}
		select {
		case <-limit:
			t.Fatal("the call still succeeds after a minute")
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// awaitLease returns when every program must ask the cluster again before it seals.
func awaitLease(t testing.TB) {
	t.Helper()
	if err := pause.For(t.Context(), blobs.VersionLease); err != nil {
		t.Fatal(err)
	}
}

// sealFunc seals order with some additional data.
type sealFunc func(ctx context.Context, keys *claviger.Keys, additionalData []byte) ([]byte, error)

func sealAtOnce(ctx context.Context, keys *claviger.Keys, additionalData []byte) ([]byte, error) {
	return keys.Seal(ctx, []byte(order), additionalData)
}

func sealAsStream(ctx context.Context, keys *claviger.Keys, additionalData []byte) ([]byte, error) {
	var blob bytes.Buffer
	w, err := keys.Writer(ctx, &blob, additionalData)
	if err != nil {
		return nil, err
	}
	if _, err := io.WriteString(w, order); err != nil {
		return nil, err
	}
	err = w.Close()
	return blob.Bytes(), err
}

func unsealAsStream(ctx context.Context, keys *claviger.Keys, blob, additionalData []byte) ([]byte, error) {
	r, err := keys.Reader(ctx, bytes.NewReader(blob), additionalData)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}

// withSealAndWriter runs a test for both ways to seal, which must make the same checks.
func withSealAndWriter(t *testing.T, test func(*testing.T, sealFunc)) {
	t.Run("Seal", func(t *testing.T) { test(t, sealAtOnce) })
	t.Run("Writer", func(t *testing.T) { test(t, sealAsStream) })
}

func TestBlobOpensOnlyWithItsAdditionalData(t *testing.T) {
	t.Parallel()
	keys := newFixture(t).openKeys(t, "m")
	withSealAndWriter(t, func(t *testing.T, sealOrder sealFunc) {
		ctx := t.Context()
		blob, err := sealOrder(ctx, keys, []byte("row 1"))
		if err != nil {
			t.Fatalf("sealing: %v", err)
		}
		for name, unseal := range map[string]func(additionalData []byte) ([]byte, error){
			"Unseal": func(data []byte) ([]byte, error) { return keys.Unseal(ctx, blob, data) },
			"Reader": func(data []byte) ([]byte, error) { return unsealAsStream(ctx, keys, blob, data) },
		} {
			if got, err := unseal([]byte("row 1")); err != nil || string(got) != order {
				t.Errorf("%s = %q, %v; want %q", name, got, err, order)
			}
			_, err := unseal([]byte("row 2"))
			checkError(t, name+" with other additional data", err, claviger.ErrDamaged, "")
			_, err = unseal(nil)
			checkError(t, name+" without additional data", err, claviger.ErrDamaged, "")
		}
	})
}

// Once its lease has expired, a program must read the key versions before it seals. That it has done
// so shows when it drops a disabled key at once, without waiting for its watcher.
func TestSealingReadsTheKeyVersionsFirst(t *testing.T) {
	t.Parallel()
	withSealAndWriter(t, func(t *testing.T, sealOrder sealFunc) {
		f := newFixture(t)
		old := sealText(t, f.openKeys(t, "other"), order)
		keys := f.openKeys(t, "m")
		checkOpens(t, keys, old, order)
		f.policy.Rotate()
		f.policy.Disable()
		awaitLease(t)
		if _, err := sealOrder(t.Context(), keys, nil); err != nil {
			t.Fatalf("sealing: %v", err)
		}
		_, err := keys.Unseal(t.Context(), old, nil)
		checkError(t, "a blob of the disabled version", err, claviger.ErrKeyVersion, "")
	})
}

func TestOpenExplainsBadArguments(t *testing.T) {
	t.Parallel()
	_, err := claviger.Open(t.Context(), embed.FS{}, "orders")
	checkError(t, "no pin", err, claviger.ErrConfig, "//go:embed claviger.json")
	_, err = claviger.Open(t.Context(), pin, "orders")
	checkError(t, "another JSON file", err, claviger.ErrConfig, "--pin >claviger.json")
	for _, name := range []string{"", "Orders", "acme/orders", strings.Repeat("a", 65)} {
		_, err = claviger.Open(t.Context(), pin, name)
		checkError(t, "the name "+name, err, claviger.ErrConfig, "1 to 64 characters")
	}
}

func TestOpenExplainsRefusals(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	for _, c := range []struct {
		name   string
		change func(*app.Config)
		want   error
		text   string
	}{
		{"a new build", func(b *app.Config) { b.Version = "2" }, claviger.ErrDenied, "claviger policy allow "},
		{"a second name", func(b *app.Config) { b.Name = "ledger" }, claviger.ErrDenied, "the simulator measures the name"},
		{"an unknown policy", func(b *app.Config) { b.Policy = "POLICY:" + strings.Repeat("5e", 32) }, claviger.ErrConfig, "policy propose"},
		{"nodes of an earlier epoch", func(b *app.Config) { b.MinEpoch = 2 }, claviger.ErrUnavailable, "min_epoch"},
		{"nodes of another cluster", func(b *app.Config) { b.Cluster = f.site.Stranger().ClusterFile() }, claviger.ErrConfig, "not a node of cluster"},
	} {
		build := f.build
		c.change(&build)
		_, err := f.site.Machine("m").Keys(build)
		checkError(t, c.name, err, c.want, c.text)
	}
}

func TestBadBlobsAreExplained(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	keys := f.openKeys(t, "m")
	blob := sealText(t, keys, order)
	checkOpens(t, keys, sealText(t, keys, ""), "")

	otherPolicy := *f
	otherPolicy.build.Policy = f.site.Policy(f.build).Constraint()
	otherName := *f
	otherName.build.Name = "ledger"
	f.policy.Allow(f.build, otherName.build)

	for _, c := range []struct {
		name string
		blob []byte
		want error
		text string
	}{
		{"empty", nil, claviger.ErrFormat, "empty"},
		{"plain text", []byte(order), claviger.ErrFormat, "not a sealed blob"},
		{"in ecrypto's format", append([]byte{0, 2, 0, 0}, make([]byte, 600)...), claviger.ErrFormat, "ecrypto.Unseal"},
		{"cut in the header", blob[:40], claviger.ErrFormat, "ends within its header"},
		{"cut in the body", blob[:len(blob)-1], claviger.ErrDamaged, "changed"},
		{"extended", append(slices.Clone(blob), '\n'), claviger.ErrDamaged, "changed"},
		{"another policy's", sealText(t, otherPolicy.openKeys(t, "m"), order), claviger.ErrForeign, f.build.Policy},
		{"another program's", sealText(t, otherName.openKeys(t, "m"), order), claviger.ErrForeign, "ledger/seal instead of orders/seal"},
	} {
		_, err := keys.Unseal(t.Context(), c.blob, nil)
		checkError(t, c.name, err, c.want, c.text)
	}
}

func TestEveryAlteredByteGivesAnExportedError(t *testing.T) {
	t.Parallel()
	keys := newFixture(t).openKeys(t, "m")
	blob := sealText(t, keys, order)
	expected := []error{claviger.ErrFormat, claviger.ErrForeign, claviger.ErrDamaged, claviger.ErrKeyVersion}
	for i := range blob {
		altered := slices.Clone(blob)
		altered[i] ^= 2
		got, err := keys.Unseal(t.Context(), altered, nil)
		if got != nil || !slices.ContainsFunc(expected, func(e error) bool { return errors.Is(err, e) }) {
			t.Errorf("with byte %d altered, Unseal = %q, %v; want one of %q", i, got, err, expected)
		}
	}
}

func TestStreamThatEndsEarlyIsDamaged(t *testing.T) {
	t.Parallel()
	keys := newFixture(t).openKeys(t, "m")
	text := strings.Repeat("x", 3*chunkSize)
	var file bytes.Buffer
	w, err := keys.Writer(t.Context(), &file, nil)
	if err != nil {
		t.Fatal(err)
	}
	headerSize := file.Len()
	if _, err := io.WriteString(w, text); err != nil {
		t.Fatal(err)
	}
	unclosedSize := file.Len()
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	checkOpens(t, keys, file.Bytes(), text)

	for _, size := range []int{headerSize, headerSize + chunkSize + tagSize, unclosedSize, file.Len() - 1} {
		r, err := keys.Reader(t.Context(), bytes.NewReader(file.Bytes()[:size]), nil)
		if err != nil {
			t.Fatal(err)
		}
		_, err = io.Copy(io.Discard, r)
		checkError(t, fmt.Sprintf("%d of %d bytes", size, file.Len()), err, claviger.ErrDamaged, "")
	}
}

func TestKeyExplainsBadArguments(t *testing.T) {
	t.Parallel()
	keys := newFixture(t).openKeys(t, "m")
	_, err := keys.Key(t.Context(), "db", 0)
	checkError(t, "version 0", err, claviger.ErrConfig, "start at 1")
	_, err = keys.Key(t.Context(), "db", 2)
	checkError(t, "a future version", err, claviger.ErrKeyVersion, "version 2 of the key db")
	for _, name := range []string{"", "my key", strings.Repeat("a", 129)} {
		_, err = keys.Key(t.Context(), name, 1)
		checkError(t, "the name "+name, err, claviger.ErrConfig, "visible ASCII")
	}
}

// A library may keep the slice, so neither another caller nor Close may change it.
func TestKeyBelongsToItsCaller(t *testing.T) {
	t.Parallel()
	keys := newFixture(t).openKeys(t, "m")
	kept, err := keys.Key(t.Context(), "db", 1)
	if err != nil {
		t.Fatalf("the first call: %v", err)
	}
	want := slices.Clone(kept)
	other, err := keys.Key(t.Context(), "db", 1)
	if err != nil {
		t.Fatalf("the second call: %v", err)
	}
	clear(other)
	if err := keys.Close(); err != nil {
		t.Fatalf("closing: %v", err)
	}
	if !bytes.Equal(kept, want) {
		t.Errorf("the key has changed from %x to %x", want, kept)
	}
}

func TestOutdatedComparesWithTheNewestVersion(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	old := sealText(t, f.openKeys(t, "before"), strings.Repeat("x", chunkSize))
	f.policy.Rotate()
	f.policy.Disable()
	keys := f.openKeys(t, "after")
	for name, c := range map[string]struct {
		blob []byte
		want bool
	}{
		"a blob of a disabled version": {old, true},
		"the start of such a stream":   {old[:8<<10], true},
		"a new blob":                   {sealText(t, keys, order), false},
	} {
		if got, err := keys.Outdated(t.Context(), c.blob); err != nil || got != c.want {
			t.Errorf("%s: Outdated = %t, %v; want %t", name, got, err, c.want)
		}
	}

	_, err := keys.Outdated(t.Context(), []byte(order))
	checkError(t, "plain text", err, claviger.ErrFormat, "")
	other := *f
	other.build.Policy = f.site.Policy(f.build).Constraint()
	_, err = keys.Outdated(t.Context(), sealText(t, other.openKeys(t, "m"), order))
	checkError(t, "another policy's blob", err, claviger.ErrForeign, other.build.Policy)
}

func TestIdentityKeepsItsVersionAndItsSecret(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.policy.Rotate()
	keys := f.openKeys(t, "m")
	for version := uint64(1); version <= 2; version++ {
		identity, err := keys.Identity(t.Context(), "inbox", version)
		if err != nil {
			t.Fatalf("version %d: %v", version, err)
		}
		if printed := fmt.Sprintf("%v %+v %#v", identity, identity, identity); strings.Contains(printed, "AGE-SECRET-KEY") {
			t.Errorf("printing the identity reveals it: %s", printed)
		}
		for sentTo := uint64(1); sentTo <= 2; sentTo++ {
			recipient, err := age.ParseX25519Recipient(f.recipientOf(t, "inbox", sentTo))
			if err != nil {
				t.Fatal(err)
			}
			stanzas, err := recipient.Wrap(make([]byte, 16))
			if err != nil {
				t.Fatal(err)
			}
			if _, err := identity.Unwrap(stanzas); (err == nil) != (sentTo == version) {
				t.Errorf("opening a file for version %d with version %d: %v", sentTo, version, err)
			}
		}
	}
	_, err := keys.Identity(t.Context(), "inbox", 3)
	checkError(t, "a future version", err, claviger.ErrKeyVersion, "")
}

// The program need not wait for its next poll once the cluster has refused it.
func TestRefusedKeyStopsUnsealingAtOnce(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	keys := f.openKeys(t, "m")
	blob := sealText(t, keys, order)
	f.policy.Allow()
	_, err := keys.Key(t.Context(), "db", 1)
	checkError(t, "Key", err, claviger.ErrDenied, "was revoked from")
	_, err = keys.Unseal(t.Context(), blob, nil)
	checkError(t, "Unseal", err, claviger.ErrDenied, "was revoked from")
	checkError(t, "Ready", keys.Ready(), claviger.ErrDenied, "policy denied")

	f.policy.Allow(f.build)
	checkOpens(t, keys, blob, order)
	if err := errors.Join(keys.Ready(), keys.Close()); err != nil {
		t.Errorf("after the build was allowed again: %v", err)
	}
	checkError(t, "Ready after Close", keys.Ready(), claviger.ErrClosed, "")
}

func TestAppsShareBlobsAndKeys(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	keys := f.openKeys(t, "m")
	a := f.site.Machine("server").Start(f.build).App
	if got, err := a.Unseal(t.Context(), sealText(t, keys, order), nil); err != nil || string(got) != order {
		t.Errorf("App.Unseal = %q, %v; want %q", got, err, order)
	}
	blob, err := a.Seal(t.Context(), []byte(order), nil)
	if err != nil {
		t.Fatal(err)
	}
	checkOpens(t, keys, blob, order)

	want, err := a.KeyAt(t.Context(), "db", "aes-256", 1)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := keys.Key(t.Context(), "db", 1); err != nil || !bytes.Equal(got, want.Reveal()) {
		t.Errorf("Key = %x, %v; want that of App.KeyAt, %x", got, err, want.Reveal())
	}
}

func TestRevokedBuildStopsSealingAtTheRotation(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	withSealAndWriter(t, checkRevokedBuildStopsSealing)
}

func checkRevokedBuildStopsSealing(t *testing.T, sealOrder sealFunc) {
	t.Parallel()
	f := newFixture(t)
	keys := f.openKeys(t, "m")
	sealText(t, keys, order)
	f.policy.Allow()
	_, err := keys.Key(t.Context(), "db", 1)
	checkError(t, "Key", err, claviger.ErrDenied, "policy denied")
	_, err = f.site.Machine("m").Keys(f.build)
	checkError(t, "Open", err, claviger.ErrDenied, "policy denied")

	f.policy.Rotate()
	rotated := time.Now()
	err = awaitError(t, time.Minute, func(ctx context.Context) error {
		late := time.Since(rotated) > time.Second
		_, err := sealOrder(ctx, keys, nil)
		if late && err == nil {
			t.Fatal("the revoked build seals more than a second after the rotation")
		}
		return err
	})
	checkError(t, "sealing", err, claviger.ErrDenied, "policy denied")
}

func TestRunningProgramFollowsItsKeyVersions(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	f := newFixture(t)
	keys := f.openKeys(t, "m")
	blob := sealText(t, keys, order)
	f.policy.Rotate()
	if f.policy.Retire() == nil {
		t.Fatal("the cluster has retired the version of a blob")
	}
	f.policy.Disable()
	err := awaitError(t, time.Minute, func(ctx context.Context) error {
		_, err := keys.Unseal(ctx, blob, nil)
		return err
	})
	checkError(t, "Unseal", err, claviger.ErrKeyVersion, "claviger key enable")
	_, err = keys.Key(t.Context(), "db", 1)
	checkError(t, "Key", err, claviger.ErrKeyVersion, "claviger key enable")
	if h, err := seal.Inspect(bytes.NewReader(sealText(t, keys, order))); err != nil || h.Version.Counter != 2 {
		t.Errorf("a new blob has version %d, %v; want 2", h.Version.Counter, err)
	}
	f.policy.Enable()
	checkOpens(t, keys, blob, order)
}

func TestOutageStopsSealingButNotUnsealing(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	withSealAndWriter(t, checkOutageStopsSealing)
}

func checkOutageStopsSealing(t *testing.T, sealOrder sealFunc) {
	t.Parallel()
	f := newFixture(t)
	keys := f.openKeys(t, "m")
	blob := sealText(t, keys, order)
	f.site.LoseCluster()
	err := awaitError(t, 100*time.Millisecond, func(ctx context.Context) error {
		_, err := sealOrder(ctx, keys, nil)
		return err
	})
	checkError(t, "sealing", err, claviger.ErrUnavailable, "127.0.0.1:")
	checkError(t, "sealing", err, context.DeadlineExceeded, "")

	impatient := f.site.Machine("impatient")
	impatient.Setenv("CLAVIGER_WAIT", "1s")
	_, err = impatient.Keys(f.build)
	checkError(t, "Open", err, claviger.ErrUnavailable, "CLAVIGER_ENDPOINTS")
	checkOpens(t, keys, blob, order)

	waiting := make(chan error)
	go func() {
		_, err := sealOrder(t.Context(), keys, nil)
		waiting <- err
	}()
	if err := keys.Close(); err != nil {
		t.Error(err)
	}
	checkError(t, "sealing without a deadline", <-waiting, claviger.ErrClosed, "")
}

func TestConcurrentCallsWorkUntilClose(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	keys := f.openKeys(t, "m")
	ctx := t.Context()
	blob := sealText(t, f.openKeys(t, "other"), order)
	calls := map[string]func() (any, error){
		"Seal":     func() (any, error) { return keys.Seal(ctx, nil, nil) },
		"Unseal":   func() (any, error) { return keys.Unseal(ctx, blob, nil) },
		"Writer":   func() (any, error) { return keys.Writer(ctx, io.Discard, nil) },
		"Reader":   func() (any, error) { return keys.Reader(ctx, bytes.NewReader(blob), nil) },
		"Key":      func() (any, error) { return keys.Key(ctx, "db", 1) },
		"Outdated": func() (any, error) { return keys.Outdated(ctx, blob) },
	}
	var started, finished sync.WaitGroup
	closing := make(chan struct{})
	for name, call := range calls {
		for range 8 {
			started.Add(1)
			finished.Go(func() {
				_, err := call()
				if err != nil {
					t.Errorf("%s before Close: %v", name, err)
				}
				started.Done()
				<-closing
				for err == nil {
					_, err = call()
				}
				checkError(t, name+" after Close", err, claviger.ErrClosed, "")
			})
		}
	}
	started.Wait()
	close(closing)
	if err := errors.Join(keys.Close(), keys.Close()); err != nil {
		t.Errorf("closing twice: %v", err)
	}
	finished.Wait()
}

func TestPackageLinksNoServerDatabaseOrEngine(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", ".").CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("/kds/client\n")) {
		t.Fatalf("go list -deps: %v; want a list with kds/client:\n%s", err, out)
	}
	unwanted := []string{
		"enclave/app", "enclave/webhost", "enclave/mail", "enclave/persist", "enclave/functions", "kds/node", "raft",
		"database/sql", "pgx", "bbolt", "sqlite", "wazero", "prometheus", "cobra",
	}
	for dependency := range strings.FieldsSeq(string(out)) {
		if slices.ContainsFunc(unwanted, func(part string) bool { return strings.Contains(dependency, part) }) {
			t.Errorf("the package links %s", dependency)
		}
	}
}
