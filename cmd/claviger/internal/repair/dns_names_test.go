package repair

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/govern"
)

// proposeWithName returns the command that proposes a policy with one DNS name.
func (s *testCluster) proposeWithName(policy, name string) string {
	d := documentAllowing("new")
	d.Policy, d.Certificates = policy, &govern.Certificates{DNS: []string{name}}
	return s.proposeCommand(d)
}

func (s *testCluster) requestCertificate(ctx context.Context) error {
	c := s.workloadClient("new")
	defer c.Close()
	_, err := c.Certificate(ctx, s.policyConstraint(), &must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)).PublicKey)
	return err
}

func TestLostDNSNameReturnsToItsPolicy(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		const name = "shop.acme.example"
		s.mustRun("cluster rights acme --domain acme.example --key operator")
		s.loseChanges(func() {
			s.proposeAndApprove(s.proposeWithName("acme/shop", name))
			s.expectExit(1, s.proposeWithName("acme/refused", name)+" --key alice", "is taken by the policy acme/shop")
		})
		s.expectExit(1, s.proposeWithName("acme/early", name)+" --key alice", "claviger cluster rights acme --unlock-names")

		s.runRepairs(bothKeys) // it must not take the refused creations for lost ones
		s.mustGetKey("new", 1)
		if err := s.requestCertificate(s.t.Context()); err == nil || !strings.Contains(err.Error(), "--unlock-names") {
			s.t.Fatalf("a certificate before the operators have signed: %v, want their command", err)
		}
		s.mustRun("cluster rights acme --domain acme.example --key operator", "nothing was signed", name+" of acme/shop, WITHHELD since its repair\n")

		s.mustRun("cluster rights acme --unlock-names --key operator", "GRANTS "+name+" of acme/shop")
		if err := s.requestCertificate(s.t.Context()); err != nil {
			s.t.Fatalf("a certificate after the operators have signed: %v\n%s", err, &s.output)
		}
		s.expectExit(1, s.proposeWithName("acme/late", name)+" --key alice", "is taken by the policy acme/shop")
		s.mustRun(s.proposeWithName("acme/late", "late.acme.example") + " --key alice")
	})
}
