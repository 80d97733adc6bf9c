package repair

import (
	"os"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/kds/api"
)

// readRegister reads a rollback register as the build "new" does when it opens a store.
func (s *testCluster) readRegister(constraint string) error {
	c := s.workloadClient("new")
	defer c.Close()
	_, _, err := must(c.Register(constraint, "db")).Read(s.t.Context())
	return err
}

func TestNewPolicyIsOpenAfterALoss(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.loseChanges(func() {})
		s.proposeAndApprove(s.allowCommand("new"))
		s.expectKeys("after the creation", false, true)
		if err := s.readRegister(s.policyConstraint()); err != nil {
			s.t.Errorf("read a register: %v", err)
		}
		s.mustRun("repair --key alice", "No policy awaits your key")
	})
}

func TestFirstDocumentDoesNotGetTheKeysOfALostPolicy(t *testing.T) {
	for _, create := range []string{"policy propose policies/shop.yaml", "policy apply policies --create"} {
		t.Run(create, func(t *testing.T) {
			withCluster(t, func(s *testCluster) {
				propose := s.proposeCommand(withThreshold(1, onlyAlice, "old", "new"))
				panicOnError(os.Mkdir("policies", 0o700))
				clitest.Write(s.t, "policies/shop.yaml", clitest.Read(s.t, "shop.json"))
				var lostKey string
				s.loseChanges(func() {
					s.proposeAndApprove(propose)
					lostKey = s.mustGetKey("old", 1)
					s.proposeAndApprove(s.proposeCommand(withThreshold(1, onlyAlice, "new")))
				})
				s.expectExit(1, create+" --key alice --json", "journal_ahead")

				panicOnError(os.Remove("alice.journal"))
				s.mustRun(create+" --key alice", "policy propose --lost")
				s.expectKeys("of the lost policy", false, false)
				c := must(s.nodes.Client(nil))
				defer c.Close()
				s.policy = must(c.Policy(s.t.Context(), "acme/shop")).ID
				if s.mustGetKey("old", 1) == lostKey {
					s.t.Error("the revoked build gets the key of the lost policy")
				}
			})
		})
	}
}

func TestCreationIsNotSignedAgainInAReusedEpoch(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		create := s.allowCommand("old", "new")
		s.loseChanges(func() {
			s.restoreWithoutLoss()
			s.proposeAndApprove(create + " --new")
		})
		s.expectExit(1, create+" --key alice --json", "journal_ahead")
		s.expectKeys("after the refusal", false, false)
	})
}

func TestLostPolicyIsCreatedFromItsDocument(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		create := s.proposeCommand(withThreshold(1, onlyAlice, "new"))
		var key string
		s.loseChanges(func() {
			s.proposeAndApprove(create)
			key = s.mustGetKey("new", 1)
		})
		panicOnError(os.Remove("alice.journal"))
		s.mustRun(create+" --dry-run", "policy propose --lost")
		s.expectExit(2, create+" --lost --key alice", "--lost needs --id")
		s.expectExit(2, create+" --lost --key alice --id "+strings.Repeat("1", 64), "would get other keys")
		s.mustRun(create+" --lost --key alice --id "+s.policyConstraint(), "It is closed", "claviger repair acme/shop")
		s.expectKeys("after the creation", false, false)
		s.expectExit(1, "repair --key alice", "no journal from before the loss", "claviger cluster excuse")
		s.excuse("alice")
		if s.requestKey("new", 1) != key {
			t.Error("the policy does not give its former key")
		}
	})
}

// After any crash, a creation names its epoch. And a job without a journal may have taken the name meanwhile.
func TestLostPolicyGetsItsIDWhateverItsEpochAndName(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.loseChanges(func() {})
		create := s.proposeCommand(withThreshold(1, onlyAlice, "new"))
		s.loseChanges(func() { s.proposeAndApprove(create) })
		panicOnError(os.Remove("alice.journal"))
		s.mustRun(create+" --key alice", "policy propose --lost --id")

		s.mustRun(create + " --lost --key alice --id " + s.policy.String())
		c := must(s.nodes.Client(nil))
		defer c.Close()
		if _, err := c.Policy(s.t.Context(), s.policy.String()); err != nil {
			s.t.Errorf("the lost policy is not back: %v", err)
		}
	})
}

func TestLostPolicyIsNotGivenAnAllClear(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		const hint = "its approvers restore it with 'claviger repair POLICY'"
		if _, errText, _ := s.tryCommand(s.t.Context(), "policy show acme/shop"); strings.Contains(errText, hint) {
			s.t.Errorf("a cluster that was never recovered advises a repair: %s", errText)
		}
		s.loseChanges(func() { s.proposeAndApprove(s.allowCommand("new")) })
		out := s.mustRun("repair --journal operator.journal", "NO POLICY WAS CHECKED")
		if _, afterWarning, _ := strings.Cut(out, "NO POLICY WAS CHECKED"); !strings.Contains(afterWarning, "The operators have nothing to sign") {
			s.t.Errorf("the good news must follow the warning, and be about the operators only:\n%s", out)
		}
		s.expectExit(1, "policy show acme/shop", hint)

		c := s.workloadClient("new")
		defer c.Close()
		_, _, err := c.Key(s.t.Context(), api.KeyRequest{Constraint: s.policyConstraint(), Name: "db", Purpose: "raw/32", Newest: true})
		if err == nil || !strings.Contains(err.Error(), hint) {
			s.t.Errorf("request a key of the lost policy: %v, want the advice %q", err, hint)
		}
	})
}
