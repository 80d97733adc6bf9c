package node

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"math/big"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// One host forges a revocation list whose issuer name reads like the error for a revocation. The client must not take that
// node's refusal as final.
func TestTextInAnUnsignedCRLIsNotARevocation(t *testing.T) {
	for _, name := range []string{"somebody", pck.ErrRevoked.Error()} { // the first is the control
		inFakeTime(t, func(t *testing.T) {
			key, err := ecdsa.GenerateKey(elliptic.P256(), nil)
			if err != nil {
				t.Fatal(err)
			}
			list, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: time.Now(), NextUpdate: time.Now().AddDate(1, 0, 0)},
				&x509.Certificate{Subject: pkix.Name{CommonName: name}, SubjectKeyId: []byte{1}, KeyUsage: x509.KeyUsageCRLSign}, key)
			if err != nil {
				t.Fatal(err)
			}
			s, clock := newSite(t), &offsetClock{}
			s.startNodes("a", "b")
			var lying, all atomic.Bool
			cfg := s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))
			cfg.Clock, cfg.Collateral = clock.now, func(ctx context.Context, quote []byte) (*attest.Collateral, error) {
				set, err := s.world.Collateral(ctx, quote)
				if err != nil || !lying.Load() {
					return set, err
				}
				forged := *set
				forged.RootCRL = list
				return &forged, nil
			}
			wrong := s.runNewNode(cfg)
			s.awaitReady(wrong)
			c, err := client.New(client.Config{ClusterID: s.pins.ClusterID, Endpoints: s.apiEndpoints(), Root: s.world.Root(), Attest: s.attesterFor(s.launchEnclave("machine-app", appImage)),
				Net: func(ctx context.Context, kind, addr string) (net.Conn, error) {
					if addr != wrong.APIAddr() && !all.Load() { // forces the client to begin at node c
						return nil, errors.New("not yet")
					}
					return s.dialNode(ctx, kind, addr)
				}})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			s.mustGetKey(c)
			all.Store(true)
			lying.Store(true)
			clock.advanceDays(40)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if _, _, err := c.Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}); err != nil {
				t.Errorf("a list of %q at one node ends the call (a verdict: %t): %v, want no error", name, refusal.KindOf(err).IsVerdict(), err)
			}
		})
	}
}
