package repair

import (
	"errors"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
)

// readRegister reads a rollback register as the build "new" does when it opens a store.
func (s *site) readRegister(constraint string) error {
	c := s.workload("new")
	defer c.Close()
	_, _, err := must(c.Register(constraint, "db")).Read(s.t.Context())
	return err
}

// adviceForUnconfirmed reads an unconfirmed register of the policy, and returns the command from the error that begins with words.
func (s *site) adviceForUnconfirmed(words string) string {
	s.t.Helper()
	err := s.readRegister(s.constraint())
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
	return regexp.MustCompile(` --key \S+`).ReplaceAllString(command, both)
}

func TestErrorOfAnOldPolicysStoreLeadsThroughTheRepair(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("old", "new"))
		s.lose(true, func() { s.agree(s.allow("new")) })
		firstRound := s.run(signedByBoth(s.adviceForUnconfirmed("repair")))
		s.run(printedCommand(firstRound))
		if err := s.readRegister(s.constraint()); err != nil {
			s.t.Errorf("read a register after the printed commands: %v", err)
		}
		if s.key("old", 1) != "" {
			s.t.Error("the revoked build gets a key after the printed commands")
		}
	})
}

func TestErrorOfANewPolicysStoreHasTheConfirmation(t *testing.T) {
	onSite(t, func(s *site) {
		s.lose(true, func() {})
		s.agree(s.allow("new"))
		s.run(signedByBoth(s.adviceForUnconfirmed("policy registers")))
		if err := s.readRegister(s.constraint()); err != nil {
			s.t.Errorf("read a register after the printed command: %v", err)
		}
	})
}

func TestCreationAfterALossPrintsTheConfirmation(t *testing.T) {
	onSite(t, func(s *site) {
		s.lose(true, func() {})
		created := s.run(s.allow("new")+" --key alice", "are blocked")
		withoutKey, _, _ := strings.Cut(printedCommand(created), " --key ")
		s.agree(withoutKey) // Bob has never signed, so he has no journal
		if err := s.readRegister(s.constraint()); err != nil {
			s.t.Errorf("read a register after the printed command: %v", err)
		}

		fresh := document("new")
		fresh.Policy = "acme/fresh"
		s.run(s.propose(fresh), "with --new")
		if command := printedCommand(s.run(s.propose(fresh) + " --new --key alice")); command != "" {
			s.t.Errorf("a creation with --new advises %q, want no command", command)
		}
	})
}

func TestErrorOfAStoreWithoutAPolicyHasTheConfirmation(t *testing.T) {
	onSite(t, func(s *site) {
		s.lose(true, func() {})
		constraint := sim.App("new").Constraint()
		want := "claviger cluster registers --confirm --constraint '" + constraint + "'"
		if err := s.readRegister(constraint); err == nil || !strings.HasSuffix(err.Error(), want) {
			s.t.Errorf("read a register: %v, want the advice %q", err, want)
		}
	})
}

func TestLostPolicyIsNotGivenAnAllClear(t *testing.T) {
	onSite(t, func(s *site) {
		const hint = "its approvers restore it with 'claviger repair POLICY'"
		if _, said, _ := s.try(s.t.Context(), "policy show acme/shop"); strings.Contains(said, hint) {
			s.t.Errorf("a cluster that was never recovered advises a repair: %s", said)
		}
		s.lose(true, func() { s.agree(s.allow("new")) })
		s.run("repair --journal operator.journal", "NO POLICY WAS CHECKED", "claviger policy list TEAM")
		s.expect(1, "policy show acme/shop", hint)

		c := s.workload("new")
		defer c.Close()
		_, _, err := c.Key(s.t.Context(), api.KeyRequest{Constraint: s.constraint(), Name: "db", Purpose: "raw/32"})
		if err == nil || !strings.Contains(err.Error(), hint) {
			s.t.Errorf("request a key of the lost policy: %v, want the advice %q", err, hint)
		}
	})
}
