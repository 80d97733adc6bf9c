package functions

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// fakeSecret is the fake program's env[name]. The function secretAndAdd also writes.
func fakeSecret(ctx context.Context, h engine.Host, function, name string) (_ any, err error) {
	value, found := h.(engine.Secrets).Secret(name)
	if function == "secretAndAdd" {
		err = h.KVPut(ctx, "k", value)
	}
	if !found {
		return nil, err
	}
	return string(value), err
}

func (w *testHost) putSecret(name, value string) error {
	return w.ownerClient().PutSecrets(w.t.Context(), w.owner, "p", map[string][]byte{name: []byte(value)})
}

func (w *testHost) setSecret(value string) {
	w.t.Helper()
	if err := w.putSecret("KEY", value); err != nil {
		w.t.Fatal(err)
	}
}

func (w *testHost) wantSecret(project, code, want string) {
	w.t.Helper()
	if got := w.callAt(project, code, "secret", "KEY"); got != want {
		w.t.Errorf("project %s has the secret %s, want %s", project, got, want)
	}
}

// secretOrder seals an order to set the secret KEY, and returns a function that delivers it. If change is not nil, it alters the
// order after signing.
func (w *testHost) secretOrder(value string, version uint64, change func(*wire.OrderMessage)) (deliver func() client.Code) {
	m := must(wire.SignOrder(w.owner, testRuntime, wire.Session(w.host.currentSession()),
		wire.OrderMessage{Do: wire.OrderPutSecrets, Project: "p", After: version, Secrets: []wire.Secret{{Name: "KEY", Value: []byte(value)}}}))
	if change != nil {
		change(&m)
	}
	request, opener := sealRawRequest(w.t.(*testing.T), w, wire.OrderInfo(testRuntime), must(wire.Codec.Marshal(m)))
	return func() client.Code {
		return client.Code(must(wire.OpenReply(opener, must(w.host.Order(w.t.Context(), request)))).Code)
	}
}

// A secret is visible only to its own project, survives deployments and restarts, and appears in neither the files nor the host's log. A
// deletion that names an unknown secret deletes nothing.
func TestSecretsOfAProject(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	dir := t.TempDir()
	w := newTestHost(t, func(c *Config) {
		c.Files, c.Logger = persist.Dir(dir), slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	})
	if err := w.putSecret("KEY", "x"); !errors.Is(err, client.ErrProjectNotFound) {
		t.Errorf("before a deployment: %v, want ErrProjectNotFound", err)
	}
	w.deploy("p", "v1", 1)
	w.deploy("q", "v1", 1)
	w.setSecret("hunter2")
	w.wantSecret("p", "v1", `"hunter2"`)
	w.wantSecret("q", "v1", `null`)
	w.deploy("p", "v2", 2)
	w.wantSecret("p", "v2", `"hunter2"`)
	w.restart()
	w.wantSecret("p", "v2", `"hunter2"`)
	if list, err := w.ownerClient().Secrets(t.Context(), w.owner, "p"); err != nil || len(list) != 1 || list[0].Name != "KEY" || list[0].Bytes != 7 {
		t.Errorf("Secrets = %+v, %v, want only KEY with 7 bytes", list, err)
	}
	for _, name := range must(filepath.Glob(filepath.Join(dir, "*"))) {
		if raw := must(os.ReadFile(name)); bytes.Contains(raw, []byte("hunter2")) || bytes.Contains(raw, []byte("secret/KEY")) {
			t.Errorf("%s shows the secret", name)
		}
	}
	if err := w.ownerClient().DeleteSecrets(t.Context(), w.owner, "p", "KEY", "TYPO"); client.OutcomeOf(err) != client.OutcomeNotHappened {
		t.Errorf("deleting a secret that is not there: %v, want OutcomeNotHappened", err)
	}
	w.wantSecret("p", "v2", `"hunter2"`)
	if err := w.ownerClient().DeleteSecrets(t.Context(), w.owner, "p", "KEY"); err != nil {
		t.Fatal(err)
	}
	w.wantSecret("p", "v2", `null`)
	w.host.Close()
	if strings.Contains(log.String(), "hunter2") || strings.Contains(log.String(), "KEY") {
		t.Errorf("the host's log leaks the secret's name or value: %s", &log)
	}
}

func TestLimitsOfSecrets(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t)
	w.deploy("p", "v1", 1)
	large := strings.Repeat("x", client.MaxSecret)
	for _, name := range []string{"", "1A", "A-B", "A/B", "é", strings.Repeat("A", 129)} {
		if err := w.putSecret(name, "x"); !errors.Is(err, client.ErrFormat) {
			t.Errorf("the name %q: %v, want ErrFormat", name, err)
		}
	}
	if err := w.putSecret("A", large+"x"); !errors.Is(err, client.ErrTooLarge) {
		t.Errorf("one byte too many: %v, want ErrTooLarge", err)
	}
	if code := w.secretOrder(large+"x", 1, nil)(); code != client.CodeBadOrder {
		t.Errorf("one byte too many, from a client that does not check: %s, want CodeBadOrder", code)
	}
	// Four secrets of the largest size fill the project's quota. Replacing one of them takes no more space.
	for _, name := range []string{"A", "B", "C", "D", "D"} {
		if err := w.putSecret(name, large); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.putSecret("KEY", "x"); !errors.Is(err, client.ErrQuota) {
		t.Errorf("one byte too many for the project: %v, want ErrQuota", err)
	}
	w.wantSecret("p", "v1", `null`)
	empty := map[string][]byte{}
	for i := range wire.MaxSecrets - 3 { // with the four above, this is one more than MaxSecrets
		empty[fmt.Sprint("N", i)] = nil
	}
	if err := w.ownerClient().PutSecrets(t.Context(), w.owner, "p", empty); !errors.Is(err, client.ErrQuota) {
		t.Errorf("one name too many: %v, want ErrQuota", err)
	}
}

// The untrusted host cannot set a secret by replaying, delaying or altering the owner's orders.
func TestHostCannotChooseASecret(t *testing.T) {
	t.Parallel()
	w := newSite(t, 1).testHost
	w.deploy("p", "v1", 1)
	held, first := w.secretOrder("held back", 1, nil), w.secretOrder("first", 1, nil)
	if code := first(); code != "" {
		t.Fatalf("the first order was refused with %s, want success", code)
	}
	w.setSecret("second")
	for _, attack := range []struct {
		deliver func() client.Code
		want    client.Code
	}{
		{first, client.CodeDuplicate},
		{held, client.CodeStaleSequence},
		{w.secretOrder("x", 3, func(m *wire.OrderMessage) { m.Secrets[0].Value = []byte("changed") }), client.CodeBadSignature},
		{w.secretOrder("x", 3, func(m *wire.OrderMessage) { m.Secrets[0].Name = "OTHER" }), client.CodeBadSignature},
		{w.secretOrder("x", 1, func(m *wire.OrderMessage) { m.After = 3 }), client.CodeBadSignature},
	} {
		if code := attack.deliver(); code != attack.want {
			t.Errorf("replayed, delayed or altered order: got %q, want %s", code, attack.want)
		}
	}
	otherOwner := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	if err := w.ownerClient().PutSecrets(t.Context(), otherOwner, "p", map[string][]byte{"KEY": {1}}); !errors.Is(err, client.ErrProjectNotFound) {
		t.Errorf("another owner: %v, want ErrProjectNotFound", err)
	}
	w.wantSecret("p", "v1", `"second"`)

	held = w.secretOrder("from the life before", 3, nil)
	must(w.ownerClient().Delete(t.Context(), w.owner, "p"))
	w.deploy("p", "v1", 2)
	if code := held(); code != client.CodeStaleSequence {
		t.Errorf("an order from before the deletion: %q, want CodeStaleSequence", code)
	}
	w.wantSecret("p", "v1", `null`)
}

func TestSecretCannotBeRolledBack(t *testing.T) {
	t.Parallel()
	w := newSite(t, 1, func(c *Config) { c.Table, c.Address = nil, "" }).testHost
	w.deploy("p", "v1", 1)
	w.setSecret("leaked")
	old := w.cfg.Files.(*persisttest.Files).Clone()
	w.setSecret("new")
	w.host.Close()
	w.cfg.Files = old
	w.startHost()
	expectRefusal(t, w.client("p", "v1"), client.CodeStorageRolledBack, "secret", "KEY")
}

// Every host sees a changed secret at once. That includes writing functions, which start optimistically on cached state.
func TestSecretChangesOnEveryHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.deployNext("p", "v1", client.Settings{})
		s.partitionHosts()
		for i, function := range []string{"secret", "secret", "secretAndAdd", "secretAndAdd", "secretAndAdd", "secretAndAdd"} {
			s.hosts[i%3].setSecret(fmt.Sprint(i))
			for _, w := range s.hosts {
				if got := w.callAt("p", "v1", function, "KEY"); got != fmt.Sprintf(`"%d"`, i) {
					t.Errorf("%s after change %d: %s, want the number of that change", function, i, got)
				}
			}
		}
	})
}

// Secrets cannot be combined with "data: none", whichever comes first. Code that was deployed by a release without secrets must be deployed
// again before it can have any.
func TestSecretsNeedDataAndNewCode(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t)
	withoutData := func(sequence uint64) error {
		_, err := w.ownerClient().DeployWith(t.Context(), w.owner, "p", []byte("v1"), sequence, client.Settings{Data: client.DataNone})
		return err
	}
	if err := withoutData(1); err != nil {
		t.Fatal(err)
	}
	if err := w.putSecret("KEY", "x"); !strings.Contains(fmt.Sprint(err), "data: none") {
		t.Errorf(`a secret for a project without data: %v, want an error that names "data: none"`, err)
	}
	w.deploy("p", "v1", 2)
	w.setSecret("x")
	if err := withoutData(3); !strings.Contains(fmt.Sprint(err), "data: none") {
		t.Errorf(`deploy a project with secrets without data: %v, want an error that names "data: none"`, err)
	}
	w.editStore("p", func(tx *persist.Tx) error { return tx.Delete([]byte(records.KeyEnv)) }) // as an earlier release deploys
	if err := w.putSecret("KEY", "y"); !strings.Contains(fmt.Sprint(err), "deploy it again") {
		t.Errorf("a secret for code without env: %v, want advice to deploy it again", err)
	}
}

func TestSecretsOutliveRotations(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		r.deploy("p", "v1", 1)
		r.setSecret("x")
		r.rotateAndRetire()
		r.rotateAndRetire()
		r.wantSecret("p", "v1", `"x"`)
	})
}

func TestSecretsFollowTheirProject(t *testing.T) {
	t.Run("through a handover", func(t *testing.T) {
		e := newHandoverFixture(t, true)
		e.deploy("p", "v1", 1)
		e.setSecret("x")
		e.host.Close()
		if moved, _, err := e.runHandover(e.currentFiles()); err != nil || moved != 1 {
			t.Fatalf("handover: %d moved, %v, want 1", moved, err)
		}
		e.restartAs(e.currentFiles(), e.policy)
		e.wantSecret("p", "v1", `"x"`)
	})
	t.Run("from files into a database", func(t *testing.T) {
		s := newSite(t, 1, func(c *Config) { c.Table, c.Address = nil, "" })
		s.deploy("p", "v1", 1)
		s.setSecret("x")
		s.firstHost().Close()
		s.cfg.Table, s.cfg.Address = new(persisttest.Table), "http://host-0"
		s.startHost()
		s.wantSecret("p", "v1", `"x"`)
		s.addHost().wantSecret("p", "v1", `"x"`)
	})
	t.Run("into a backup", func(t *testing.T) {
		w, dir := newLocalTestHost(t), t.TempDir()
		w.deploy("p", "v1", 1)
		w.setSecret("x")
		if err := takeBackup(t, w.host).Restore(t.Context(), dir); err != nil {
			t.Fatal(err)
		}
		w.cfg.Files = persist.Dir(dir)
		w.startHost()
		w.wantSecret("p", "v1", `"x"`)
	})
}
