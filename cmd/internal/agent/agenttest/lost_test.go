package agenttest

import (
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// Approvers revoke a build and change its password, and a recovery loses both changes. If a writer then stores the new password
// again, the revoked build must not be able to read it.
func TestLostRevocationDoesNotExposeARewrittenSecret(t *testing.T) {
	c, pipeline := NewCluster(t), governtest.New(2)
	broken := c.Guest("shop", "1h")
	letIn := func(build string) {
		d := document(build, "1h")
		d.Policy, d.Certificates, d.Writers = "acme/shop", nil, []string{pipeline.Text()}
		c.Sign("shop", govern.Statement{Kind: govern.Change, Document: d})
	}
	put := func(value string) error {
		people := c.people()
		id := Must(people.Policy(t.Context(), "acme/shop"))(t).ID
		write, err := people.DraftSecret(t.Context(), id, "db", api.SecretBytes, []byte(value), time.Now().AddDate(0, 0, 1))
		if err != nil {
			return err
		}
		write.Signatures = governtest.Signatures([]byte(write.Statement), pipeline)
		_, err = people.WriteSecret(t.Context(), write)
		return err
	}
	reads := func() string {
		s, err := broken.Client.Secret(t.Context(), broken.Policy, "db")
		if err != nil {
			return ""
		}
		return string(s.Value)
	}
	letIn("shop")
	if err := put("leaked"); err != nil || reads() != "leaked" {
		t.Fatalf("control: the build cannot read the secret before its revocation: %v", err)
	}
	c.Lose(func() { // the build has leaked the password, so approvers revoke it and change the password
		letIn("mended")
		if err := put("new"); err != nil || reads() != "" {
			t.Fatalf("control: the write failed, or the build reads the secret after its revocation: %v", err)
		}
	})
	if got := reads(); got != "" {
		t.Fatalf("control: the build reads %q right after the recovery", got)
	}
	if err := put("new"); err != nil {
		t.Logf("the write waits for the approvers: %v", err)
	}
	if got := reads(); got != "" {
		t.Errorf("the revoked build reads %q, although no approver has signed anything since the recovery", got)
	}
}
