package apptest

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	kdsclient "github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

func rotateMailKey(t *testing.T, p *Policy) {
	t.Helper()
	err := p.site.withClient(func(ctx context.Context, c *kdsclient.Client) error {
		now, err := c.Policy(ctx, p.id.String())
		if err != nil {
			return err
		}
		_, err = submitAsApprover(ctx, c, &govern.Statement{
			Claviger: govern.Label, Kind: govern.RotateKeys, Cluster: now.ClusterID, Epoch: now.Epoch, Policy: now.ID, Name: now.Name, After: now.Last,
			Expires: p.site.world.Now().UTC().Add(statementLifetime).Format(time.DateOnly), Counter: now.Counter + 1,
		})
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// Two instances accept messages to both the new and the old key, right after a rotation and without a restart.
func TestMessagesAreAcceptedAcrossARotation(t *testing.T) {
	t.Parallel()
	site := New(t)
	cfg := app.Config{Name: "lines", Table: new(persisttest.Table), Topics: map[string]app.Topic{"add": {Handle: func(_ context.Context, tx *app.Tx, l *app.Letter) error {
		text, _, err := tx.Get([]byte("text"))
		text = append(text, l.Body...)
		return errors.Join(err, tx.Put([]byte("text"), text), tx.Answer(l, text))
	}}}}
	bound := site.Policy(cfg)
	cfg.Policy = bound.Constraint()
	one, two := site.Machine("one").Start(cfg), site.Machine("two").Start(cfg)
	door := NewDoor(one)
	door.Balance(one, two)
	text := ""
	add := func(c *client.Client, line string) {
		t.Helper()
		text += line
		if got, err := c.Call(t.Context(), "add", []byte(line)); err != nil || string(got) != text {
			t.Fatalf("%q, %v; want %q", got, err, text)
		}
	}
	before := one.ClientAt(door)
	add(before, "a")
	rotateMailKey(t, bound)
	after := one.ClientAt(door)
	for _, line := range []string{"b", "c"} {
		add(after, line)
		add(before, line)
	}

	cluster := filepath.Join(t.TempDir(), "cluster.json")
	if err := os.WriteFile(cluster, site.ClusterFile(), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, version := range []uint64{0, 1} {
		c, err := client.Open(t.Context(), client.Options{Cluster: cluster, URL: two.App.URL, App: cfg.Name, Policy: cfg.Policy, KeyVersion: version, Root: site.world.Root()})
		if err != nil {
			t.Fatal(err)
		}
		add(c, "d")
	}

	newest, err := one.fetchMailKey(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: site.world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	build, err := policy.ParseConstraint(imageOf(cfg).Constraint())
	if err != nil {
		t.Fatal(err)
	}
	c, err := client.New(client.Config{Host: &client.HTTP{URL: two.App.URL + "/enclave"}, Verifier: verifier, Constraint: build})
	if err != nil {
		t.Fatal(err)
	}
	if proof, err := c.Connect(t.Context()); err != nil || !bytes.Equal(proof.PublicKey, newest.Bytes()) {
		t.Errorf("the attestation does not show the newest key: %v", err)
	}
}

// mustGet wraps a call that returns a value and an error: mustGet(f())(t) returns the value, or fails the test.
func mustGet[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// firstRoot opens the wrapped roots with the share, as former operators can.
func firstRoot(t *testing.T, s *Site) derive.Root {
	memory := s.kds.Memory()
	files := mustGet(filepath.Glob(filepath.Join(s.nodeDisks, "*", "roots-1-*.wrapped")))(t)
	if len(files) == 0 {
		t.Fatal("the nodes have no wrapped roots")
	}
	secrets := mustGet(kds.UnwrapSecrets(mustGet(os.ReadFile(files[0]))(t), []kds.Share{mustGet(kds.ParseShare(memory.Share))(t)}, memory.IdentityKey))(t)
	var form struct {
		_     struct{} `cbor:",toarray"`
		Label string
		Seed  []byte
		Roots [][]byte
	}
	if err := api.UnmarshalCanonical(mustGet(secrets.Reveal())(t), 4096, &form); err != nil {
		t.Fatal(err)
	}
	return mustGet(derive.NewRoot(mustGet(secret.New(form.Roots[0]))(t), memory.ClusterID))(t)
}

// Former operators may know the first root. It must not derive the keys of a rotation or a policy from after a recovery. Stores, App.Key,
// functions and transit all request generation 1, so KeyAt stands for all of them.
func TestRotationAfterARecoveryLeavesTheFirstRoot(t *testing.T) {
	t.Parallel()
	site, cfg := New(t), app.Config{Name: "vault"}
	root, before := firstRoot(t, site), site.Policy(cfg)
	site.LoseCluster()
	site.RecoverCluster()
	before.Rotate()
	later := site.Policy(app.Config{Name: "later"})

	for name, c := range map[string]struct {
		app     string
		policy  *Policy
		version uint64
		known   bool // whether the first root derives the key
	}{
		"a version from before the recovery": {"vault", before, 1, true},
		"a rotation after it":                {"vault", before, 2, false},
		"a policy from after it":             {"later", later, 1, false},
	} {
		running := site.Machine("m").Start(app.Config{Name: c.app, Policy: c.policy.Constraint()})
		id := mustGet(hex.DecodeString(strings.TrimPrefix(c.policy.Constraint(), "POLICY:")))(t)
		guess := mustGet(root.Key(derive.Params{Realm: derive.Simulated, Binding: derive.Policy([32]byte(id)), Name: c.app + "/key/db",
			Purpose: mustGet(derive.ParsePurpose("aes-256"))(t), Counter: c.version}))(t)
		if known := mustGet(running.App.KeyAt(t.Context(), "db", "aes-256", c.version))(t).Equal(guess); known != c.known {
			t.Errorf("%s: the first root gives its key: %t", name, known)
		}
		running.Stop()
	}
}
