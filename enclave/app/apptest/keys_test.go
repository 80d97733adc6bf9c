package apptest

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

func mustSucceed(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func keyOf(t *testing.T, a *app.App, name, purpose string) secret.Key {
	t.Helper()
	key, err := a.Key(t.Context(), name, purpose)
	mustSucceed(t, err)
	return key
}

func sealText(t *testing.T, a *app.App, text string) []byte {
	t.Helper()
	blob, err := a.Seal(t.Context(), []byte(text), nil)
	mustSucceed(t, err)
	return blob
}

func wantBlob(t *testing.T, a *app.App, blob []byte, want string) {
	t.Helper()
	if text, err := a.Unseal(t.Context(), blob, nil); err != nil || string(text) != want {
		t.Errorf("a blob has %q, want %q: %v", text, want, err)
	}
}

// withLogFilter returns the Config with a logger, and a channel that receives each log line that contains text.
func withLogFilter(cfg app.Config, text string) (app.Config, <-chan string) {
	lines := make(chan string, 64)
	cfg.Logger = slog.New(slog.NewTextHandler(lineFilter{text, lines}, nil))
	return cfg, lines
}

type lineFilter struct {
	text  string
	lines chan<- string
}

func (w lineFilter) Write(line []byte) (int, error) {
	if strings.Contains(string(line), w.text) {
		w.lines <- string(line)
	}
	return len(line), nil
}

// The approvers retire version 1 with an override, because its blobs were only sessions. Blobs that the app seals afterwards
// must protect version 2 again.
func TestSealIsHeldAgainAfterAnOverride(t *testing.T) {
	t.Parallel()
	site, cfg, ctx := New(t), app.Config{Name: "vault"}, t.Context()
	m, p := site.Machine("m"), site.Policy(cfg)
	cfg.Policy = p.Constraint()
	running := m.Start(cfg)
	if _, err := running.App.Seal(ctx, []byte("a session"), nil); err != nil {
		t.Fatal(err)
	}
	running.Stop()

	p.Rotate()
	if p.Retire() == nil {
		t.Fatal("the first retirement was not refused")
	}
	current := mustGet(p.read())(t)
	mustSucceed(t, p.retireUnsafe(&current))

	running = m.Start(cfg)
	blob, err := running.App.Seal(ctx, []byte("a contract"), nil)
	if err != nil {
		t.Fatal(err)
	}
	running.Stop()

	p.Rotate()
	if p.Retire() == nil {
		_, err := m.Start(cfg).App.Unseal(ctx, blob, nil)
		t.Errorf("version 2 was retired without an override, although the app has never called MoveSealed. The blob: %v", err)
	}
}

// After MoveSealed on one instance, no other instance seals with the old version. MoveSealed does not wait for them, although
// they notice a rotation only within 5 seconds, or never while the cluster is unreachable.
func TestNoInstanceSealsBelowTheHold(t *testing.T) {
	t.Parallel()
	site, cfg, ctx := New(t), app.Config{Name: "vault"}, t.Context()
	p := site.Policy(cfg)
	cfg.Policy = p.Constraint()
	first, second := site.Machine("m").Start(cfg).App, site.Machine("n").Start(cfg).App
	if _, err := second.Seal(ctx, []byte("a session"), nil); err != nil {
		t.Fatal(err)
	}

	p.Rotate()
	if err := first.MoveSealed(ctx, 2); err != nil { // no blob of version 1 is needed at this moment
		t.Fatal(err)
	}
	blob, err := second.Seal(ctx, []byte("a contract"), nil)
	if err != nil {
		t.Fatal(err)
	}
	mustSucceed(t, p.Retire())
	if _, err := site.Machine("o").Start(cfg).App.Unseal(ctx, blob, nil); err != nil {
		t.Errorf("a blob from after MoveSealed is lost: %v", err)
	}
}

// A name that is first used after a rotation gets the newest version, as with 'claviger run' and the agent. The policy has
// always had holds, so no earlier software release can have used the name.
func TestNewNameOfAnAppGetsTheNewVersion(t *testing.T) {
	t.Parallel()
	site, old, ctx := New(t), app.Config{Name: "vault"}, t.Context()
	patched := old
	patched.Version = "2"
	p := site.Policy(old)
	old.Policy, patched.Policy = p.Constraint(), p.Constraint()

	running := site.Machine("m").Start(old)
	known, _, err := running.App.Cluster.Key(ctx, api.KeyRequest{Constraint: old.Policy, Name: "vault/key/db2", Purpose: "aes-256", Newest: true})
	if err != nil {
		t.Fatal(err)
	}
	running.Stop()

	p.Allow(patched)
	p.Rotate()
	key, err := site.Machine("m").Start(patched).App.Key(ctx, "db2", "aes-256")
	if err != nil || key.Equal(known) {
		t.Errorf("the first App.Key of a name, after the rotation, is the key of version 1, or none: %v", err)
	}
}

// KeyAt protects an old version even for a new name. Here the app still writes all records under version 1, and creates a key
// name for a new customer after the rotation.
func TestVersionBelowThatOfANewNameIsHeld(t *testing.T) {
	t.Parallel()
	v, ctx := newVault(t, nil), t.Context()
	v.writeToMaps("")
	v.rotateAndRestart()
	_, err := v.App.KeyAt(ctx, "customer", "aes-256", 1)
	mustSucceed(t, err)
	if err := v.policy.Retire(); err == nil || !strings.Contains(err.Error(), "vault/key/customer") {
		t.Fatalf("a retirement of the version that KeyAt gave: %v", err)
	}
	v.restartUntilLogged("msg=ready")
	if needs := v.backUp().AppKeys; needs.Oldest != 1 {
		t.Errorf("a backup needs %+v", needs)
	}
	mustSucceed(t, v.App.MoveKey(ctx, "customer", 2))
	_, err = v.App.KeyAt(ctx, "customer", "aes-256", 1) // the app has said that nothing needs it
	mustSucceed(t, err, v.policy.Retire())
}

// A build seals a blob with enclave/seal, which records no hold. That must prevent the retirement of version 1, even if the same build records
// a hold for another key. In a VM, the build is the whole image, and only some of its programs may record holds. See the holder build:HASH in
// docs/reference/key-versions.md.
func TestUnheldKeyOfARecordingBuildPreventsARetirement(t *testing.T) {
	t.Parallel()
	for _, alsoHolds := range []bool{false, true} { // the first one is the control
		site, cfg, ctx := New(t), app.Config{Name: "vault"}, t.Context()
		m, p := site.Machine("m"), site.Policy(cfg)
		cfg.Policy = p.Constraint()
		box := func(a *app.App) *seal.Sealer { // as in the documentation of enclave/seal
			s, err := seal.New(seal.Config{Keys: a.Cluster, Constraints: []string{cfg.Policy}})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { s.Close() })
			return s
		}
		running := m.Start(cfg)
		blob, err := box(running.App).Seal(ctx, []byte("a contract"), nil)
		if err != nil {
			t.Fatal(err)
		}
		running.Stop()

		p.Rotate()
		a := m.Start(cfg).App
		if alsoHolds {
			if err := a.MoveKey(ctx, "another", 2); err != nil {
				t.Fatal(err)
			}
		}
		if p.Retire() == nil {
			_, err := box(a).Unseal(ctx, blob, nil)
			t.Errorf("the build holds another key: %t. Version 1 was retired without an override. The blob: %v", alsoHolds, err)
		}
	}
}

// App.Key returns the same key after a handover. The first build cannot be changed to re-encrypt its data, because that would
// make it another build.
func TestAppKeyOutlivesTheHandover(t *testing.T) {
	t.Parallel()
	site, first, ctx := New(t), app.Config{Name: "vault"}, t.Context()
	next := first
	next.Version = "2"
	m := site.Machine("m")

	running := m.Start(first)
	key, err := running.App.Key(ctx, "db", "aes-256")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := running.App.Map(ctx, ""); err != nil {
		t.Fatal(err)
	}
	running.Stop()

	p := site.Policy(first, next)
	p.Inherit(first)
	next.Policy = p.Constraint()
	for _, build := range []app.Config{first, next} {
		running, err := m.tryStart(build)
		if err != nil {
			t.Fatalf("the build %q refuses: %v", build.Version, err)
		}
		if _, err := running.App.Map(ctx, ""); err != nil {
			t.Fatalf("the build %q refuses: %v", build.Version, err)
		}
		if now, err := running.App.Key(ctx, "db", "aes-256"); err != nil || !now.Equal(key) {
			t.Errorf("after the handover, the build with Version %q does not get the same key from App.Key: %v", build.Version, err)
		}
		running.Stop()
	}
}

// The next build gets the first build's keys only after the approvers have signed the handover. The first build has blobs from
// before and after a recovery, and a name with two purposes. It requests none of them after the handover has begun.
func TestKeysWaitForTheApprovers(t *testing.T) {
	t.Parallel()
	site, first, ctx := New(t), app.Config{Name: "vault"}, t.Context()
	m := site.Machine("m")
	running := m.Start(first)
	cipher, signer, early := keyOf(t, running.App, "db", "aes-256"), keyOf(t, running.App, "db", "raw/32"), sealText(t, running.App, "early")
	running.Stop()
	site.LoseCluster()
	site.RecoverCluster()
	running = m.Start(first)
	late := sealText(t, running.App, "late")
	running.Stop()

	next := app.Config{Name: "vault", Version: "2"}
	p := site.Policy(first, next)
	next.Policy = p.Constraint()
	p.Inherit(first)
	site.inheritingPolicies = nil // nobody signs yet
	command := "claviger key handover " + p.id.String()
	watched, lines := withLogFilter(first, command)
	old := m.Start(watched).App
	if len(lines) != 3 || !keyOf(t, old, "db", "aes-256").Equal(cipher) {
		t.Errorf("%d lines name the command, or the first build has another key meanwhile", len(lines))
	}
	wantBlob(t, old, early, "early")
	between, unused := sealText(t, old, "between"), keyOf(t, old, "new", "aes-256")

	heir := site.Machine("n").Start(next).App
	_, kerr := heir.Key(ctx, "db", "aes-256")
	_, uerr := heir.Unseal(ctx, early, nil)
	for _, err := range []error{kerr, uerr, heir.MoveKey(ctx, "db", 1)} {
		if !errors.Is(err, workloadkeys.ErrWaiting) || !strings.Contains(err.Error(), command) {
			t.Errorf("before the approvers have signed: %v", err)
		}
	}

	mustSucceed(t, p.acceptOffers())
	p.Rotate()
	for _, a := range []*app.App{old, heir} {
		if !keyOf(t, a, "db", "aes-256").Equal(cipher) || !keyOf(t, a, "db", "raw/32").Equal(signer) || !keyOf(t, a, "new", "aes-256").Equal(unused) {
			t.Error("another key after the handover")
		}
		wantBlob(t, a, early, "early")
		wantBlob(t, a, late, "late")
		wantBlob(t, a, between, "between")
	}
	otherBuild := site.Machine("o").Start(app.Config{Name: "vault", Version: "3"}).App
	if _, err := heir.Unseal(ctx, sealText(t, otherBuild, "forged"), nil); !errors.Is(err, seal.ErrForeign) {
		t.Errorf("a blob of a build that has handed nothing over: %v", err)
	}

	if err := p.Retire(); err == nil || !strings.Contains(err.Error(), "vault/seal/handed") {
		t.Errorf("a retirement while the old blobs are needed: %v", err)
	}
	mustSucceed(t, heir.MoveKey(ctx, "db", 2), heir.MoveKey(ctx, "new", 2), heir.MoveSealed(ctx, 2), p.Retire())
	if now := keyOf(t, old, "db", "aes-256"); now.Equal(cipher) || !now.Equal(keyOf(t, heir, "db", "aes-256")) {
		t.Error("the first build has not followed the move")
	}
}

// The host replaces the local list of used keys with another build's list, a truncated one and a forged one. The build must still offer only
// the key that it has used.
func TestHostAddsNoKeyToAnOffer(t *testing.T) {
	t.Parallel()
	site, first := New(t), app.Config{Name: "vault"}
	m, hosts := site.Machine("m"), site.Machine("of-the-host")
	running := m.Start(first)
	keyOf(t, running.App, "db", "aes-256")
	running.Stop()
	keyOf(t, hosts.Start(app.Config{Name: "vault", Version: "of-the-host"}).App, "planted", "aes-256")
	listAt := func(m *Machine) string {
		files, err := filepath.Glob(filepath.Join(m.Dir(), "vault.*.keys"))
		if len(files) != 1 {
			t.Fatalf("key lists on the disk = %q, %v; want exactly one", files, err)
		}
		return files[0]
	}
	own, err := os.ReadFile(listAt(m))
	foreign, ferr := os.ReadFile(listAt(hosts))
	mustSucceed(t, err, ferr)

	p := site.Policy(first)
	p.Inherit(first)
	site.inheritingPolicies = nil // nobody signs
	for _, list := range [][]byte{foreign, own[:len(own)-1], []byte(`[{"Name":"key/planted","Purpose":"aes-256"}]`)} {
		mustSucceed(t, os.WriteFile(listAt(m), list, 0o600))
		m.Start(first).Stop()
		if offers := holdersOfKind(t, p, api.HolderHandover); len(offers) != 1 || offers[0].Name != "vault/key/db" {
			t.Errorf("the offers are %v", offers)
		}
	}
}

// The first build uses another name after its handover has begun. A recovery then loses the handover, and the cluster's list of keys.
// When the handover is repeated, the build must offer both names.
func TestKeyFromDuringAHandoverIsOfferedAfterALoss(t *testing.T) {
	t.Parallel()
	site, first, next := New(t), app.Config{Name: "vault"}, app.Config{Name: "vault", Version: "2"}
	m, p := site.Machine("m"), site.Policy(first, next)
	copied := t.TempDir()
	site.LoseCluster()
	mustSucceed(t, os.CopyFS(copied, os.DirFS(filepath.Join(site.nodeDisks, "kds-"+site.nodeSlots[0]))))
	site.RecoverCluster()

	running := m.Start(first)
	keyOf(t, running.App, "early", "aes-256")
	running.Stop()
	p.Inherit(first)
	running = m.Start(first)
	keyOf(t, running.App, "late", "aes-256")
	running.Stop()
	mustSucceed(t, p.acceptOffers())

	site.LoseCluster()
	mustSucceed(t, os.Rename(copied, filepath.Join(site.nodeDisks, "kds-copy")))
	site.recoverWithLoss()
	p.Inherit(first)
	site.inheritingPolicies = nil // nobody signs
	m.Start(first).Stop()
	var offered []string
	for _, h := range holdersOfKind(t, p, api.HolderHandover) {
		offered = append(offered, h.Name)
	}
	if strings.Join(offered, " ") != "vault/key/early vault/key/late" {
		t.Errorf("the offers are %v", offered)
	}
}

// The next build has used a key name under the policy before the handover, so the two builds have different keys for it. Both keep theirs
// until the approvers sign the offer, which is marked as replacing a key.
func TestHandoverOfANameThatThePolicyHas(t *testing.T) {
	t.Parallel()
	site, first, next := New(t), app.Config{Name: "vault"}, app.Config{Name: "vault", Version: "2"}
	p := site.Policy(first, next)
	next.Policy = p.Constraint()
	own := keyOf(t, site.Machine("m").Start(first).App, "db", "aes-256")
	heir := site.Machine("n").Start(next).App
	early := keyOf(t, heir, "db", "aes-256")
	p.Inherit(first)
	site.inheritingPolicies = nil
	if !keyOf(t, site.Machine("m").Start(first).App, "db", "aes-256").Equal(own) || !keyOf(t, heir, "db", "aes-256").Equal(early) {
		t.Error("a key has changed without a signature")
	}
	if offers := holdersOfKind(t, p, api.HolderHandover); len(offers) != 1 || !offers[0].Offer.Replaces {
		t.Fatalf("the offers are %+v", offers)
	}
	mustSucceed(t, p.acceptOffers())
	if !keyOf(t, heir, "db", "aes-256").Equal(own) {
		t.Error("the next build does not get the key that the approvers have chosen")
	}
}

func holdersOfKind(t *testing.T, p *Policy, kind string) (list []api.PolicyHolder) {
	t.Helper()
	all, err := p.listHolders()
	mustSucceed(t, err)
	for _, h := range all {
		if h.Kind == kind {
			list = append(list, h)
		}
	}
	return list
}

func TestUnavailableKeyVersionIsNotReportedAsAMissingPolicy(t *testing.T) {
	t.Parallel()
	site, cfg := New(t), app.Config{Name: "vault"}
	p := site.Policy(cfg)
	cfg.Policy = p.Constraint()
	p.Rotate()
	mustSucceed(t, p.Retire())
	a := site.Machine("m").Start(cfg).App
	for version, want := range map[uint64]error{1: workloadkeys.ErrRetired, 3: workloadkeys.ErrNoVersion} {
		if _, err := a.KeyAt(t.Context(), "db", "aes-256", version); !errors.Is(err, want) || strings.Contains(err.Error(), "policy propose") {
			t.Errorf("version %d: %v", version, err)
		}
	}
}
