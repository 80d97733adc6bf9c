package repair

import (
	"errors"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// readRegister reads a rollback register as the build "new" does when it opens a store.
func (s *testCluster) readRegister(constraint string) error {
	c := s.workloadClient("new")
	defer c.Close()
	_, _, err := must(c.Register(constraint, "db")).Read(s.t.Context())
	return err
}

// adviceForUnconfirmed reads an unconfirmed register of the policy, and returns the command from the error that begins with words.
func (s *testCluster) adviceForUnconfirmed(words string) string {
	s.t.Helper()
	s.mustRun("cluster close-after-loss --off --key operator") // a closed policy answers no request
	err := s.readRegister(s.policyConstraint())
	if !errors.Is(err, persist.ErrUnconfirmed) {
		s.t.Fatalf("read a register: %v, want ErrUnconfirmed", err)
	}
	command := regexp.MustCompile("'claviger (" + words + " [^']*)'").FindStringSubmatch(err.Error())
	if command == nil {
		s.t.Fatalf("the error has no command %q: %v", words, err)
	}
	return command[1]
}

// signedByBoth fills in the keys of a printed command.
func signedByBoth(command string) string {
	return regexp.MustCompile(` --key \S+`).ReplaceAllString(command, bothKeys)
}

func TestErrorOfAnOldPolicysStoreLeadsThroughTheRepair(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("old", "new"))
		s.loseChanges(true, func() { s.proposeAndApprove(s.allowCommand("new")) })
		firstRound := s.mustRun(signedByBoth(s.adviceForUnconfirmed("repair")))
		s.mustRun(printedCommand(firstRound))
		if err := s.readRegister(s.policyConstraint()); err != nil {
			s.t.Errorf("read a register after the printed commands: %v", err)
		}
		if s.requestKey("old", 1) != "" {
			s.t.Error("the revoked build gets a key after the printed commands")
		}
	})
}

func TestErrorOfANewPolicysStoreHasTheConfirmation(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.loseChanges(true, func() {})
		s.proposeAndApprove(s.allowCommand("new"))
		s.mustRun(signedByBoth(s.adviceForUnconfirmed("policy registers")))
		if err := s.readRegister(s.policyConstraint()); err != nil {
			s.t.Errorf("read a register after the printed command: %v", err)
		}
	})
}

func TestCreationAfterALossPrintsTheConfirmation(t *testing.T) {
	testtier.Long(t)
	withoutClosing(t, func(s *testCluster) {
		s.loseChanges(true, func() {})
		created := s.mustRun(s.allowCommand("new")+" --key alice", "are blocked")
		withoutKey, _, _ := strings.Cut(printedCommand(created), " --key ")
		s.proposeAndApprove(withoutKey) // Bob has never signed, so he has no journal
		if err := s.readRegister(s.policyConstraint()); err != nil {
			s.t.Errorf("read a register after the printed command: %v", err)
		}

		fresh := documentAllowing("new")
		fresh.Policy = "acme/fresh"
		s.mustRun(s.proposeCommand(fresh), "with --new")
		if command := printedCommand(s.mustRun(s.proposeCommand(fresh) + " --new --key alice")); command != "" {
			s.t.Errorf("a creation with --new advises %q, want no command", command)
		}
	})
}

func TestErrorOfAStoreWithoutAPolicyHasTheConfirmation(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.loseChanges(true, func() {})
		constraint := sim.App("new").Constraint()
		want := "claviger cluster registers --confirm --policy '" + constraint + "'"
		if err := s.readRegister(constraint); err == nil || !strings.HasSuffix(err.Error(), want) {
			s.t.Errorf("read a register: %v, want the advice %q", err, want)
		}
	})
}

func TestLostPolicyIsNotGivenAnAllClear(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		const hint = "its approvers restore it with 'claviger repair POLICY'"
		if _, errText, _ := s.tryCommand(s.t.Context(), "policy show acme/shop"); strings.Contains(errText, hint) {
			s.t.Errorf("a cluster that was never recovered advises a repair: %s", errText)
		}
		s.loseChanges(true, func() { s.proposeAndApprove(s.allowCommand("new")) })
		out := s.mustRun("repair --journal operator.journal", "NO POLICY WAS CHECKED", "claviger policy list TEAM")
		if _, afterWarning, _ := strings.Cut(out, "NO POLICY WAS CHECKED"); !strings.Contains(afterWarning, "The operators have nothing to sign") {
			s.t.Errorf("the good news must follow the warning, and be about the operators only:\n%s", out)
		}
		s.expectExit(1, "policy show acme/shop", hint)

		c := s.workloadClient("new")
		defer c.Close()
		_, _, err := c.Key(s.t.Context(), api.KeyRequest{Constraint: s.policyConstraint(), Name: "db", Purpose: "raw/32"})
		if err == nil || !strings.Contains(err.Error(), hint) {
			s.t.Errorf("request a key of the lost policy: %v, want the advice %q", err, hint)
		}
	})
}
