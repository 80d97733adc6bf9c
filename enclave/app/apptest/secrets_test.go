package apptest_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
)

func TestSecrets(t *testing.T) {
	t.Parallel()
	site, cfg := apptest.New(t), app.Config{Name: "shop"}
	if _, err := site.Machine("alone").Start(cfg).App.Secret(t.Context(), "db"); !errors.Is(err, app.ErrConfig) {
		t.Errorf("without a policy: %v", err)
	}
	p, other := site.Policy(cfg), site.Policy(cfg)
	cfg.Policy = p.Constraint()
	a := site.Machine("m").Start(cfg).App
	missing := func(when string, want bool) {
		t.Helper()
		if s, err := a.Secret(t.Context(), "db"); s != nil || err == nil || errors.Is(err, app.ErrNoSecret) != want {
			t.Errorf("%s: Secret = %v, %v; want an error (ErrNoSecret: %t)", when, s, err, want)
		}
	}
	other.PutSecret("db", []byte("of another policy"))
	missing("before a write", true)

	p.PutSecret("db", []byte("MARKER\x00\n"))
	p.Rotate()
	s, err := a.Secret(t.Context(), "db")
	if err != nil || string(s.Value) != "MARKER\x00\n" || strings.Contains(fmt.Sprintf("%v %+v %#v", s, *s, s), "MARKER") {
		t.Fatalf("Secret after a rotation = %v, %v; want the stored value, hidden from formatting", s, err)
	}
	p.DeleteSecret("db")
	missing("after a deletion", true)

	p.PutSecretFields("db", map[string]string{"USER": "shop"})
	if s, err = a.Secret(t.Context(), "db"); err != nil {
		t.Fatal(err)
	}
	if fields, err := s.Fields(); err != nil || fields["USER"] != "shop" || s.Version != 3 {
		t.Errorf("version %d: %v, %v", s.Version, fields, err)
	}

	key, err := a.Key(t.Context(), "signing", "p256")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), key.Reveal()); err != nil {
		t.Error(err)
	}
	p.Allow()
	missing("after the build was revoked", false)
}
