package apptest_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
)

var acmeProduct = fmt.Sprintf("S:%x PROD:7", sim.Image{Signer: "acme"}.MRSigner())

// signedShop returns a build of the shop. Each security version is also different code.
func signedShop(signer string, product, svn uint16) app.Config {
	cfg := shop
	cfg.SealToSigner, cfg.SimSigner, cfg.SimProduct, cfg.SimSVN, cfg.Version = true, signer, product, svn, fmt.Sprint(svn)
	return cfg
}

// Builds with the same signer and product share maps, blobs and keys, whatever their security version. So does a build that spells out that
// constraint as its Policy. Any other constraint gives other keys.
func TestSealToSignerKeepsDataAcrossBuilds(t *testing.T) {
	t.Parallel()
	m, door := apptest.New(t).Machine("m"), apptest.NewDoor(nil)
	first := m.Start(signedShop("acme", 7, 1))
	ada := first.ClientAt(door)
	blob, sealErr := first.App.Seal(t.Context(), []byte("secret"), nil)
	key, err := first.App.Key(t.Context(), "k", "aes-256")
	if err := errors.Join(sealErr, err); err != nil {
		t.Fatal(err)
	}
	first.Stop()

	explicit := signedShop("acme", 7, 3)
	explicit.SealToSigner, explicit.Policy = false, acmeProduct
	for i, build := range []app.Config{signedShop("acme", 7, 2), explicit, signedShop("acme", 7, 0)} {
		running := m.Start(build)
		door.Lead(running)
		if got, err := ada.Call(t.Context(), "orders", []byte("tea")); err != nil || string(got) != "tea: "+"III"[:i+1] {
			t.Errorf("build %d: map: %q, %v", i, got, err)
		}
		if got, err := running.App.Unseal(t.Context(), blob, nil); err != nil || string(got) != "secret" {
			t.Errorf("build %d: blob: %q, %v", i, got, err)
		}
		if got, err := running.App.Key(t.Context(), "k", "aes-256"); err != nil || !got.Equal(key) {
			t.Errorf("build %d has a different key: %v", i, err)
		}
		running.Stop()
	}

	stricter, unbound := signedShop("acme", 7, 1), signedShop("acme", 7, 1)
	stricter.Policy, unbound.SealToSigner = "SEC:SECURE", false
	for name, build := range map[string]app.Config{
		"another signer": signedShop("other", 7, 1), "another product": signedShop("acme", 8, 1), "another clause": stricter, "no signer": unbound,
	} {
		if err := m.Refused(build); !errors.Is(err, persist.ErrWrongKey) {
			t.Errorf("%s: start = %v, want ErrWrongKey", name, err)
		}
	}
}

func TestSealToSignerRefusals(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	m, cfg := site.Machine("m"), signedShop("acme", 7, 1)
	m.Start(shop).Stop()
	if err := m.Refused(cfg); !errors.Is(err, persist.ErrWrongKey) {
		t.Errorf("data that is bound to one build: %v", err)
	}
	m.Start(shop).Stop() // its data is still there
	for _, cfg.Policy = range []string{site.Policy().Constraint(), "PROD:8", "nonsense"} {
		if err := m.Refused(cfg); !errors.Is(err, app.ErrConfig) {
			t.Errorf("Policy %q: %v", cfg.Policy, err)
		}
	}
	m.Setenv("CLAVIGER_SIM_KIND", "tdx")
	if err := m.Refused(signedShop("acme", 7, 1)); !errors.Is(err, enclave.ErrUnsupported) {
		t.Errorf("in a confidential VM: %v", err)
	}
}

func TestSimulatedSecurityVersionCanBeRevoked(t *testing.T) {
	t.Parallel()
	m := apptest.New(t).Machine("m")
	for own, clauses := range map[bool]string{true: "REVOKE:2", false: acmeProduct + " REVOKE:2"} {
		cfg := signedShop("acme", 7, 3)
		cfg.SealToSigner, cfg.Policy = own, clauses
		m.Start(cfg).Stop()
		cfg.SimSVN = 2
		err := m.Refused(cfg)
		if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodePolicyDenied {
			t.Errorf("%s: a revoked security version: %v", clauses, err)
		}
	}
}
