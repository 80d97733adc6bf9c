package node

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"errors"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/policy"
)

// A client of three nodes gets a certificate that is valid now, also if one node has started with a clock that is behind.
func TestNodeWithASlowClockIssuesNoExpiredCertificate(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		s, clock := newSite(t), &offsetClock{}
		nodes := slices.Clone(s.startNodes("a", "b", "c"))
		approverClient := s.newAppClient(nodes[0].APIAddr())
		id := s.createCertificatePolicy(approverClient)
		key, err := ecdsa.GenerateKey(elliptic.P256(), nil)
		if err != nil {
			t.Fatal(err)
		}
		left := func(c *client.Client) time.Duration {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			got, err := c.Certificate(ctx, policy.Governed(id).String(), &key.PublicKey)
			if err != nil {
				t.Fatal(err)
			}
			return time.Until(got.Chain[0].NotAfter).Round(time.Second)
		}
		if d := left(approverClient); d < 9*time.Minute { // the nodes tell their clocks now, and again in half an hour
			t.Fatalf("control: a new certificate has %v left, want at least 9 minutes", d)
		}
		approverClient.Close()
		time.Sleep(15 * time.Minute)

		// Node c starts again, and its clock is 14 minutes behind.
		nodes[2].Close()
		s.nodes = slices.Clone(nodes[:2])
		clock.advanceBy(-14 * time.Minute)
		cfg := s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))
		cfg.Clock = clock.now
		behind := s.runNewNode(cfg)
		s.awaitReady(behind)

		var all atomic.Bool
		app, err := client.New(client.Config{ClusterID: s.pins.ClusterID, Endpoints: s.apiEndpoints(), Root: s.world.Root(), Attest: s.attesterFor(s.launchEnclave("machine-app", appImage)),
			Net: func(ctx context.Context, kind, addr string) (net.Conn, error) {
				if addr != behind.APIAddr() && !all.Load() { // forces the client to begin at node c
					return nil, errors.New("not yet")
				}
				return s.dialNode(ctx, kind, addr)
			}})
		if err != nil {
			t.Fatal(err)
		}
		defer app.Close()
		s.mustGetKey(app)
		all.Store(true)
		var got []time.Duration
		for range 5 { // like the agent, which asks again after an expired certificate
			got = append(got, left(app))
			time.Sleep(30 * time.Second)
		}
		if slices.Min(got) <= 0 {
			t.Errorf("five certificates of ten minutes, beside two healthy nodes, had this much time left: %v, want all to be valid", got)
		}
	})
}

// createCertificatePolicy creates a policy under which the test app gets certificates for ten minutes.
func (s *site) createCertificatePolicy(approverClient *client.Client) api.ID {
	t := s.t
	t.Helper()
	id := s.createShopPolicy(approverClient)
	p, err := approverClient.Policy(t.Context(), id.String())
	if err != nil {
		t.Fatal(err)
	}
	code, _, _ := strings.Cut(strings.TrimPrefix(appImage.Constraint(), "C:"), " ")
	text, err := (&govern.Statement{Claviger: govern.Label, Kind: govern.Change, Cluster: p.ClusterID, Epoch: p.Epoch, Policy: p.ID, After: p.Last,
		Expires: time.Now().AddDate(0, 0, 1).Format(time.DateOnly), Document: &govern.Document{Policy: "acme/shop", Certificates: &govern.Certificates{Lifetime: "10m"},
			Allow: []govern.Alternative{{SGX: &govern.SGX{Enclave: code}}}, Approvers: govern.Approvers{Threshold: 1, Keys: []string{secretWriter.Text()}}}}).Marshal()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := approverClient.Govern(t.Context(), api.StatementRequest{Statement: string(text), Signatures: governtest.Signatures(text, secretWriter)}); err != nil {
		t.Fatal(err)
	}
	return id
}
