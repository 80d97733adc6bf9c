package client

import (
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
)

// A client accepts a node on AWS without collateral until its document expires. The document's time is a floor for the client's clock.
func TestNodeOnAWS(t *testing.T) {
	inSite(t, func(s *site) {
		image := sim.Image{Kind: enclave.NitroTPM, Name: "clavigerd", Version: "1"}
		s.cluster = newCluster(s.T, 1, world().Root(), image.Constraint())
		s.startNode("a:1", func(n *nodeConfig) {
			n.image, n.evidence = image, func(ev *ratls.Evidence) { ev.Collateral = nil }
		})
		ask := func(ahead time.Duration) (*Client, error) {
			c := s.newClient([]string{"a:1"}, noMembers, func(cfg *Config) { cfg.Clock = func() time.Time { return instant.Add(ahead) } })
			_, _, err := c.Key(s.Context(), keyRequest)
			return c, err
		}
		c, err := ask(-time.Minute)
		if err != nil {
			s.Fatal(err)
		}
		if !c.CollateralUntil().IsZero() || !c.CollateralIssued().IsZero() || !c.flooredNow().Equal(instant) {
			s.Errorf("collateral from %s until %s, and it is %s; want no collateral and the time %s", c.CollateralIssued(), c.CollateralUntil(), c.flooredNow(), instant)
		}
		_, err = ask(3*time.Hour + time.Second)
		if _, refused := errors.AsType[*attest.Error](err); !refused || !errors.Is(err, ErrNode) {
			s.Errorf("a document that has ended: got %v, want ErrNode with an attestation error", err)
		}
	})
}
