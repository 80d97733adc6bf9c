//go:build linux && amd64

package ego

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/egotest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/policy"
)

var plainApp = sim.Image{Kind: enclave.SGX, Name: "an app with EGo's helpers", Signer: "acme", ProdID: 3, SVN: 1, Version: "1"}

// TestEGosHelpers runs a program that uses only EGo's public package, and nothing from this module. The program verifies a node and gets
// its key from it, and then serves a client that verifies the program. The test simulates the processor's quotes, Intel's services, and
// the C library that verifies quotes in EGo's runtime.
func TestEGosHelpers(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.listen = ", ego: " + s.addressAt(401)
	s.bootstrapCluster()
	constraint := s.createPolicy(t.Context())
	node := nodeImage.MREnclave()
	request := fmt.Sprintf(`{"constraint":%q,"name":"db","purpose":"aes-256"}`, constraint)

	s.writeFile("app/data", "") // creates the directory that the enclave mounts
	p := s.startDaemon("app", plainApp, 0, "\n", "ask", "https://"+s.addressAt(401), hex.EncodeToString(node[:]), request)
	<-p.Done()
	status, body, _ := strings.Cut(p.Output(), " ")
	var got api.KeyReply
	if err := json.Unmarshal([]byte(body), &got); status != "200" || err != nil || got.ClusterID != s.cluster {
		t.Fatalf("the app printed %s (%v), want status 200 and a key from this cluster", p.Output(), err)
	}
	if key := s.requestKeyWithClient(t.Context(), constraint); !bytes.Equal(got.Key, key) {
		t.Error("the app gets different keys through EGo's library and through kds/client")
	}
	p = s.startDaemon("app", plainApp, 0, "\n", "ask", "https://"+s.addressAt(401), strings.Repeat("00", 32), request)
	<-p.Done()
	if !strings.Contains(p.Output(), "not the node that the app trusts") {
		t.Errorf("the app expects another MRENCLAVE, and must refuse the node, but printed: %s", p.Output())
	}

	s.startDaemon("app", plainApp, 0, "serving", "serve", s.addressAt(402))
	own, err := policy.ParseConstraint(plainApp.Constraint())
	if err != nil {
		t.Fatal(err)
	}
	var seen attest.Claims
	d, err := ratls.NewKeyBoundDialer(t.Context(), &ratls.KeyBoundConfig{Verify: func(ctx context.Context, _ ratls.KeyBoundHello, quote []byte) (*attest.Verified, error) {
		v, err := egotest.Verify(ctx, s.world, quote)
		if err != nil {
			return nil, err
		}
		seen = v.Claims()
		return v, own.Check(v, s.world.Now())
	}})
	if err != nil {
		t.Fatal(err)
	}
	resp, err := (&http.Client{Transport: d.HTTPTransport()}).Get("https://" + s.addressAt(402))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	greeting, err := io.ReadAll(resp.Body)
	if err != nil || string(greeting) != "hello from EGo" || seen.SGX == nil || seen.SGX.MREnclave != plainApp.MREnclave() {
		t.Errorf("GET from the app = %q, %v, with the claims %+v; want its greeting and its MRENCLAVE", greeting, err, seen.SGX)
	}
}

// createPolicy creates a policy that allows plainApp with the key-bound evidence of EGo's library, and returns its constraint.
func (s *site) createPolicy(ctx context.Context) string {
	s.t.Helper()
	c := s.newClient(nil)
	alice := governtest.New(1)
	operator := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, ed25519.SeedSize))
	raw, err := api.NewAdmin(s.cluster, 1, 1, &api.Team{Name: "acme", Keys: [][]byte{alice.Wire()}, Policies: 1})
	if err == nil {
		_, err = c.Operate(ctx, api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, operator)})
	}
	if err != nil {
		s.t.Fatal(err)
	}
	code := plainApp.MREnclave()
	text, err := (&govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: s.cluster, Document: &govern.Document{
		Policy: "acme/app", Allow: []govern.Alternative{{SGX: &govern.SGX{Enclave: hex.EncodeToString(code[:])}}}, Freshness: govern.FreshKey,
		Approvers: govern.Approvers{Threshold: 1, Keys: []string{alice.Text()}},
	}}).Marshal()
	if err == nil {
		_, err = c.Govern(ctx, api.StatementRequest{Statement: string(text), Signatures: governtest.Signatures(text, alice)})
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return policy.Governed(govern.Hash(text)).String()
}

// requestKeyWithClient returns the key that plainApp gets through kds/client.
func (s *site) requestKeyWithClient(ctx context.Context, constraint string) []byte {
	s.t.Helper()
	machine, err := s.world.Machine("elsewhere")
	if err != nil {
		s.t.Fatal(err)
	}
	tee, err := machine.Launch(plainApp)
	if err != nil {
		s.t.Fatal(err)
	}
	key, _, err := s.newClient(tee).Key(ctx, api.KeyRequest{Constraint: constraint, Name: "db", Purpose: "aes-256", Newest: true})
	if err != nil {
		s.t.Fatal(err)
	}
	return key.Reveal()
}

func (s *site) newClient(tee enclave.TEE) *client.Client {
	s.t.Helper()
	config := s.clientConfig(tee)
	config.Endpoints = config.Endpoints[:1]
	c, err := client.New(config)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { c.Close() })
	return c
}
