package apptest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/blobs"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

const disabledSentence = "version 1 of the keys is disabled, until the approvers run 'claviger key enable apps/policy-1'"

func wantDisabled(t *testing.T, what string, err error) {
	t.Helper()
	if !errors.Is(err, workloadkeys.ErrDisabled) || !strings.Contains(err.Error(), disabledSentence) {
		t.Errorf("%s = %v, want ErrDisabled and the command that enables the version", what, err)
	}
}

// wantRefusedKeys compares the names of the keys that the cluster has refused.
func wantRefusedKeys(t *testing.T, p *Policy, want string) {
	t.Helper()
	var names []string
	for _, h := range holdersOfKind(t, p, api.HolderAsked) {
		name, _, _ := strings.Cut(h.Name, "@")
		names = append(names, name)
	}
	if got := strings.Join(names, " "); got != want {
		t.Errorf("the cluster has refused %q, want %q", got, want)
	}
}

// An app stops using a disabled version, even if it has the key in memory. A restored map under that version stays unchanged,
// and opens once the version is enabled.
func TestRunningAppWithADisabledVersion(t *testing.T) {
	testtier.Long(t)
	inFilesAndTable(t, func(t *testing.T, v *vault) {
		ctx := t.Context()
		key, blob := keyOf(t, v.App, "db", "aes-256"), sealText(t, v.App, "old")
		v.writeToMaps("")
		old := v.takeSnapshot("")
		v.rotateAndRestart()
		wantBlob(t, v.App, blob, "old")
		v.policy.Disable()
		mustSucceed(t, pause.For(ctx, blobs.VersionLease))
		wantBlob(t, v.App, sealText(t, v.App, "new"), "new")
		_, err := v.App.Unseal(ctx, blob, nil)
		wantDisabled(t, "Unseal", err)

		v.putBack(old, true)
		v.restartUntilLogged("msg=ready")
		_, err = v.App.Key(ctx, "db", "aes-256")
		wantDisabled(t, "Key", err)
		_, err = v.App.Map(ctx, "")
		wantDisabled(t, "Map", err)
		if _, state := v.readRegister(""); state != old.states[""] {
			t.Error("the map has changed")
		}
		wantRefusedKeys(t, v.policy, "vault/seal vault/store/ vault/store/key.records")

		v.policy.Enable()
		v.writeToMaps("")
		wantBlob(t, v.App, blob, "old")
		if !keyOf(t, v.App, "db", "aes-256").Equal(key) {
			t.Error("another key after the version is enabled")
		}
	})
}

// Config.Start needs a disabled key version. The app logs the command that enables it, and waits. It can be stopped cleanly meanwhile, and
// starts once the version is enabled.
func TestStartWaitsForADisabledVersion(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	v := newVault(t, nil)
	v.writeToMaps("")
	keyOf(t, v.App, "db", "aes-256")
	blob := sealText(t, v.App, "old")
	v.Stop()
	v.policy.Rotate()
	for _, c := range []struct {
		what  string
		start func(context.Context, *app.App) error
	}{
		{"Files", func(ctx context.Context, a *app.App) error { _, err := a.Files(ctx, ""); return err }},
		{"Key", func(ctx context.Context, a *app.App) error { _, err := a.Key(ctx, "db", "aes-256"); return err }},
		{"Unseal", func(ctx context.Context, a *app.App) error { _, err := a.Unseal(ctx, blob, nil); return err }},
	} {
		v.policy.Disable()
		cfg, waits := withLogFilter(v.cfg, `waiting for the approvers of the policy" reason=`)
		cfg.Start, cfg.Cluster, cfg.Getenv = c.start, v.site.ClusterFile(), v.machine.Getenv
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { ended <- app.Run(ctx, cfg) }()
		if line := <-waits; !strings.Contains(line, disabledSentence) {
			t.Errorf("%s logged %s, want the command that enables the version", c.what, line)
		}
		stop()
		if <-ended != nil {
			t.Errorf("%s: the app fails when it is asked to end", c.what)
		}

		var running *Running
		go func() {
			var err error
			running, err = v.machine.tryStart(cfg)
			ended <- err
		}()
		<-waits
		v.policy.Enable()
		mustSucceed(t, <-ended)
		running.Stop()
	}
}

// An app that is restored from a copy under a disabled version waits, and then gets the key of that copy. It asks for the key
// before it opens its map.
func TestRestoreOfACopyUnderADisabledVersion(t *testing.T) {
	testtier.Long(t)
	inFilesAndTable(t, func(t *testing.T, v *vault) {
		first := keyOf(t, v.App, "db", "aes-256")
		v.writeToMaps("")
		old := v.takeSnapshot("")
		v.rotateAndRestart()
		mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2))
		v.policy.Disable()
		v.putBack(old, true)

		cfg, waits := withLogFilter(v.cfg, disabledSentence)
		cfg.Start = func(ctx context.Context, a *app.App) error {
			key, err := a.Key(ctx, "db", "aes-256")
			if err == nil && !key.Equal(first) {
				err = errors.New("App.Key gives another key than that of the copy")
			}
			return err
		}
		started := make(chan error)
		go func() {
			_, err := v.machine.tryStart(cfg)
			started <- err
		}()
		select {
		case <-waits:
		case err := <-started:
			t.Fatalf("the app does not wait: %v", err)
		}
		if err := v.policy.Retire(); err == nil || !strings.Contains(err.Error(), "asked:vault/store/") {
			t.Errorf("a retirement while the app waits: %v", err)
		}
		v.policy.Enable()
		mustSucceed(t, <-started)
	})
}

// An app that has re-encrypted its data does not block the retirement: its mail, maps, keys, blobs and backups never request
// the disabled version.
func TestReencryptedAppRequestsNoDisabledVersion(t *testing.T) {
	testtier.Long(t)
	inFilesAndTable(t, func(t *testing.T, v *vault) {
		ctx := t.Context()
		v.cfg.Topics = map[string]app.Topic{"echo": {Handle: func(_ context.Context, tx *app.Tx, l *app.Letter) error { return tx.Answer(l, l.Body) }}}
		v.restartUntilLogged("msg=ready")
		v.writeToMaps("closed")
		keyOf(t, v.App, "db", "aes-256")
		sealText(t, v.App, "old")
		v.rotateAndRestart()
		mustSucceed(t, v.App.MoveKey(ctx, "db", 2), v.App.MoveSealed(ctx, 2))
		v.policy.Disable()

		v.restartUntilLogged("msg=ready")
		v.backUp()
		v.restartUntilLogged("all stores have moved")
		v.writeToMaps("closed", "new")
		keyOf(t, v.App, "db", "aes-256")
		keyOf(t, v.App, "new", "aes-256")
		wantBlob(t, v.App, sealText(t, v.App, "new"), "new")
		_, err := v.Client().Call(ctx, "echo", []byte("a"))
		mustSucceed(t, err)

		cluster := filepath.Join(t.TempDir(), "cluster.json")
		mustSucceed(t, os.WriteFile(cluster, v.site.ClusterFile(), 0o600))
		toFirst := client.Options{Cluster: cluster, URL: v.App.URL, App: "vault", Policy: v.cfg.Policy, KeyVersion: 1, Root: v.site.world.Root()}
		call := func() error {
			c, err := client.Open(ctx, toFirst)
			if err == nil {
				_, err = c.Call(ctx, "echo", []byte("b"))
			}
			return err
		}
		wantDisabled(t, "a letter to version 1", call())
		wantRefusedKeys(t, v.policy, "")
		v.policy.Enable()
		mustSucceed(t, call(), v.policy.Retire())
	})
}

// A map that is bound to a build does not record its key version. Its handover must still not request a disabled version.
func TestHandoverToAPolicyWithADisabledVersion(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, v *vault) {
		v.cfg.Policy = ""
		v.restartUntilLogged("msg=ready")
		v.writeToMaps("")
		key := keyOf(t, v.App, "db", "aes-256")
		v.policy.Rotate()
		v.policy.Disable()
		v.policy.Inherit(v.cfg)
		v.restartUntilLogged("msg=ready")
		v.writeToMaps("")
		wantRefusedKeys(t, v.policy, "")
		if !keyOf(t, v.App, "db", "aes-256").Equal(key) {
			t.Error("another key after the handover")
		}
	})
}
