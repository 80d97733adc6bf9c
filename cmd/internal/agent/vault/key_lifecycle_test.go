package vault

import (
	"fmt"
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// startGuest returns the Vault API of a new agent on a simulated cluster. The agent does not poll; use awaitVersion to refresh it.
func startGuest(t *testing.T, cfg agent.Config) *fixture {
	cfg.Cluster = agent.Connected(cfg.Client, workloadkeys.New(cfg.Client, cfg.Policy))
	cfg.Session = nil
	cfg.Offline, cfg.Log = agent.DefaultOffline, slog.New(slog.DiscardHandler)
	a := agenttest.Must(agent.New(t.Context(), cfg))(t)
	return &fixture{t: t, server: &server{agent: a, token: []byte(testToken), keys: map[string]keyKind{"ec": {typ: typeP256}}}}
}

// awaitVersion asks for the versions until the newest is the given one.
func (w *fixture) awaitVersion(newest uint64) {
	for a := w.server.agent; a.Cluster.Live().Newest != newest; {
		if err := a.Refresh(w.t.Context()); err != nil {
			w.t.Fatal(err)
		}
	}
}

// encryptAndSign makes ciphertext, a data key and a signature. It returns the requests that use them, with a part of each reply.
func (w *fixture) encryptAndSign(version int) map[string]string {
	w.t.Helper()
	prefix := fmt.Sprint("vault:v", version, ":")
	text, key := w.wantReply(200, prefix, `PUT transit/encrypt/k {"plaintext":"aGk="}`), w.wantReply(200, prefix, `PUT transit/datakey/plaintext/k`)
	signed := w.wantReply(200, prefix, `PUT transit/sign/ec {"input":"aGk="}`)
	return map[string]string{
		fmt.Sprintf(`PUT transit/decrypt/k {"ciphertext":%q}`, text["ciphertext"]):                `"aGk="`,
		fmt.Sprintf(`PUT transit/decrypt/k {"ciphertext":%q}`, key["ciphertext"]):                 fmt.Sprint(key["plaintext"]),
		fmt.Sprintf(`PUT transit/verify/ec {"input":"aGk=","signature":%q}`, signed["signature"]): `"valid":true`,
	}
}

func (w *fixture) wantAccepted(products map[string]string) {
	w.t.Helper()
	for request, text := range products {
		w.wantReply(200, text, request)
	}
}

func (w *fixture) wantRefused(products map[string]string, status int, text string) {
	w.t.Helper()
	for request := range products {
		w.wantReply(status, text, request)
	}
}

func (w *fixture) setMinVersion(oldest int) {
	w.t.Helper()
	for _, key := range []string{"k", "ec"} {
		w.wantReply(200, "", fmt.Sprintf(`PUT transit/keys/%s/config {"min_decryption_version":%d}`, key, oldest))
	}
}

// Ciphertext and signatures stay usable through a rotation, a recovery that loses it, and the repair, until their version is
// retired.
func TestKeyLifecycle(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	cfg := cluster.Guest("shop", "1h")
	rotate := govern.Statement{Kind: govern.RotateKeys, Counter: 2}
	running, behind := startGuest(t, cfg), startGuest(t, cfg)
	first := running.encryptAndSign(1)
	var second map[string]string
	cluster.Lose(func() {
		startGuest(t, cfg).wantAccepted(first) // after a recovery without loss
		cluster.Sign("shop", rotate)
		running.awaitVersion(2)
		second = running.encryptAndSign(2)
		behind.wantAccepted(second)
		running.setMinVersion(2)
		running.wantRefused(first, 400, "too old")
	})

	// The rotation is lost. No guest goes back to version 1 by itself.
	running.awaitVersion(1)
	for _, guest := range []*fixture{running, startGuest(t, cfg)} {
		guest.wantReply(503, "claviger repair", `PUT transit/encrypt/k {"plaintext":""}`)
		guest.wantReply(503, "claviger repair", `PUT transit/sign/ec {"input":""}`)
		guest.wantReply(503, "recovery", "GET secret/data/perhaps-lost")
		guest.wantRefused(first, 503, "claviger repair")
		guest.wantRefused(second, 503, "claviger repair")
	}
	running.wantReply(200, "", `PUT transit/keys/single/config {"min_decryption_version":1}`) // this confirms one key
	running.wantReply(200, "vault:v1:", `PUT transit/encrypt/single {"plaintext":""}`)
	cluster.Confirm()
	running.wantAccepted(first)
	running.wantRefused(second, 400, "claviger repair")
	cluster.Sign("shop", rotate)
	running.awaitVersion(2)
	for _, guest := range []*fixture{running, startGuest(t, cfg)} {
		guest.wantAccepted(first)
		guest.wantAccepted(second)
	}

	running.setMinVersion(2)
	running.wantReply(200, "", `PUT transit/keys/single/config {"min_decryption_version":2}`)
	retireFirstVersion(cluster)
	cluster.Recover()
	last := startGuest(t, cfg)
	last.wantRefused(first, 400, "too old")
	last.wantAccepted(second)
	running.wantAccepted(last.encryptAndSign(2))
}

// A request for a key that the policy does not list is refused, but the build keeps access to everything else.
func TestRefusedKeyStopsNothingElse(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	cfg := cluster.Guest("shop", "1h")
	cluster.Guest("bank", "1h")
	cluster.LimitKeys("shop", govern.KeyRule{Name: "transit/k"})
	cluster.Put("shop", "db", "hunter2")
	cluster.Put("bank", "db", "other")
	w := startGuest(t, cfg)
	w.wantReply(403, "transit/misspelt", `PUT transit/encrypt/misspelt {"plaintext":""}`)
	w.wantReply(200, "vault:v1:", `PUT transit/encrypt/k {"plaintext":""}`)
	w.wantReply(200, "hunter2", "GET secret/data/acme/shop/db")
	w.wantReply(403, "another policy", "GET secret/data/acme/bank/db")
	w.wantReply(404, "[]", "GET secret/data/acme/none/db")
}

// A retirement leaves the key's holder at the retired counter. The agent then encrypts under the next version.
func TestTransitIsHeldAgainAfterAnOverride(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	cfg := cluster.Guest("shop", "1h")
	holders := func(counter uint64) int {
		reply := agenttest.Must(cfg.Client.Versions(t.Context(), api.VersionsRequest{Constraint: cfg.Policy, Retire: counter}))(t)
		return int(reply.Retirement.Holders)
	}
	startGuest(t, cfg).wantReply(200, "vault:v1:", `PUT transit/encrypt/cards {"plaintext":"aGk="}`)
	cluster.Sign("shop", govern.Statement{Kind: govern.RotateKeys, Counter: 2})
	if holders(1) != 1 {
		t.Fatal("control: the first use has made no holder")
	}
	retireFirstVersion(cluster) // the data of version 1 was moved, or was a trial

	guest, got := startGuest(t, cfg), httptest.NewRecorder()
	request := httptest.NewRequest("PUT", "/v1/transit/encrypt/cards", strings.NewReader(`{"plaintext":"aGk="}`))
	request.Header.Set("X-Vault-Token", testToken)
	guest.server.ServeHTTP(got, request)
	if got.Code != 200 {
		t.Fatalf("encrypt after the override: %d %s, want 200", got.Code, got.Body)
	}
	decrypt := fmt.Sprintf(`PUT transit/decrypt/cards {"ciphertext":%q}`,
		guest.wantReply(200, "vault:v2:", `PUT transit/encrypt/cards {"plaintext":"aGk="}`)["ciphertext"])

	cluster.Sign("shop", govern.Statement{Kind: govern.RotateKeys, Counter: 3}) // a year later
	if holders(2) == 0 {
		t.Error("ciphertext of version 2 exists, and no holder shows that")
	}
	startGuest(t, cfg).wantReply(200, "aGk=", decrypt)
}

func retireFirstVersion(cluster *agenttest.Cluster) {
	cluster.Sign("shop", govern.Statement{Kind: govern.DisableKeys, Counter: 1})
	cluster.Sign("shop", govern.Statement{Kind: govern.RetireKeys, Counter: 1, LoseDataUnsafe: true})
}

func TestTransitWithADisabledVersion(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	cfg := cluster.Guest("shop", "1h")
	guest := startGuest(t, cfg)
	decrypt := fmt.Sprintf(`PUT transit/decrypt/cards {"ciphertext":%q}`, guest.wantReply(200, "vault:v1:", `PUT transit/encrypt/cards {"plaintext":"aGk="}`)["ciphertext"])
	guest.wantReply(200, "vault:v1:", `PUT transit/sign/ec {"input":"aGk="}`)
	holders := func() uint64 {
		return agenttest.Must(cfg.Client.Versions(t.Context(), api.VersionsRequest{Constraint: cfg.Policy, Retire: 1}))(t).Retirement.Holders
	}
	cluster.Sign("shop", govern.Statement{Kind: govern.RotateKeys, Counter: 2})
	cluster.Sign("shop", govern.Statement{Kind: govern.DisableKeys, Counter: 1})
	guest.awaitVersion(2)
	guest.wantReply(200, "vault:v2:", `PUT transit/encrypt/cards {"plaintext":"aGk="}`)
	guest.wantReply(200, `"latest_version":2`, `GET transit/keys/ec`)
	before := holders()
	guest.wantReply(400, "claviger key enable acme/shop", decrypt) // though the agent has the key in its cache
	if after := holders(); before != 2 || after != 3 {
		t.Errorf("%d holders before the refusal, and %d after it; want 2 and 3", before, after)
	}
	cluster.Sign("shop", govern.Statement{Kind: govern.EnableKeys})
	guest.wantReply(200, "aGk=", decrypt)
}
