package repair

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// setBuilds creates or changes a policy of Alice and Bob, and makes it the current one in s.policy.
func (s *site) setBuilds(name string, builds ...string) {
	s.t.Helper()
	d := document(builds...)
	d.Policy = name
	s.agree(s.propose(d))
}

// printedRepair returns the command in the last line of an output, for the owner of a key.
func printedRepair(output, key string) string {
	command := output[strings.LastIndex(output, "claviger repair"):]
	return strings.NewReplacer("claviger ", "", keyPlaceholder, key).Replace(command)
}

func TestAllRepairsFourPoliciesWithSevenCommands(t *testing.T) {
	onSite(t, func(s *site) {
		s.setBuilds("acme/a", "old", "new")
		s.setBuilds("acme/b", "old", "new")
		s.setBuilds("acme/unchanged", "new")
		keys := map[api.ID]string{}
		s.lose(true, func() {
			s.setBuilds("acme/lost", "old", "new")
			for _, name := range []string{"acme/a", "acme/b", "acme/lost"} {
				s.setBuilds(name, "new")
				s.agree("key rotate " + name)
				keys[s.policy] = s.key("new", 2)
			}
		})
		s.run("repair --all --dry-run"+both, "acme/a awaits signatures", "Nothing was signed")
		s.expect(1, "repair --all --dry-run --key bob", "acme/unchanged: it needs a repair, but no journal")

		// Only Bob's journal shows that the rotations were applied, so the file returns to Alice.
		out := s.run("repair --all --key alice --out repair.json", "question")
		out = s.run(printedRepair(out, "bob"), "More approvers must sign")
		s.run(printedRepair(out, "alice"), "claviger repair --all --confirm --key alice")
		for _, round := range []string{"--confirm", "--all-started"} {
			out := s.run("repair --all --key alice --out repair.json "+round, "More approvers must sign")
			s.run(printedRepair(out, "bob"), "applied")
		}
		for id, want := range keys {
			s.policy = id
			if want == "" || s.key("new", 2) != want || s.key("old", 1) != "" {
				t.Errorf("%s lacks its rotation or its revocation:\n%s", s.inCluster().Name, &s.output)
			}
		}
		var result struct {
			Complete bool
			Policies []report
		}
		check(json.Unmarshal([]byte(s.run("repair --all --json --key alice")), &result))
		if !result.Complete || len(result.Policies) != 4 || strings.Contains(s.output.String(), "another policy") {
			t.Errorf("got %+v, want four complete policies and no warning about the file:\n%s", result, &s.output)
		}
	})
}

func TestAllAsksTheLastSignerBeforeTheUser(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("old", "new"))
		s.lose(true, func() { s.agree("key rotate acme/shop") })
		out := s.run("repair --all --key alice --out repair.json", "may settle the questions")
		out = s.run(printedRepair(out, "bob"))
		s.run(printedRepair(out, "alice"), "1 step applied")
	})
}

func TestAllContinuesAfterAFailure(t *testing.T) {
	onSite(t, func(s *site) {
		for _, name := range []string{"acme/a", "acme/b", "acme/c"} {
			s.setBuilds(name, "new")
		}
		s.lose(true, func() {
			s.run("secret put acme/a/db --file alice.pub" + both)
			s.run("secret put acme/b/db --file alice.pub" + both)
		})
		s.run("repair --all --key alice", "--out acme+a+db.request", "--out acme+b+db.request")
		s.expect(1, "repair --all --confirm --key alice", "3 of 3", "--out")
		s.expect(1, "repair --all --confirm"+both, "2 of 3", "acme/a: it is too early", "acme/c is confirmed")
		if !s.repair("acme/a").Unconfirmed || s.repair("acme/c").Unconfirmed {
			t.Errorf("want only the policy without a lost secret to be confirmed:\n%s", &s.output)
		}
	})
}

func TestAllPassesOnThePoliciesOfOthers(t *testing.T) {
	onSite(t, func(s *site) {
		s.setBuilds("acme/a", "new")
		d := document("new")
		d.Approvers.Keys = []string{governtest.New(1).Text(), governtest.New(3).Text()}
		s.agree(s.propose(d))
		s.lose(true, func() {})
		s.run("repair --all --confirm --key alice --out repair.json")
		s.run("repair --all --confirm --key bob --with repair.json --out repair.json", "acme/a is confirmed", "not yours")
		s.run("repair --all --confirm --key mallory --with repair.json", "acme/shop is confirmed")
	})
}

func TestAllRefusesDecisionsAboutOnePolicy(t *testing.T) {
	onSite(t, func(s *site) {
		for _, flags := range []string{"--move program:db=1", "--without-journal bob", "--handover-unsafe"} {
			s.expect(2, "repair --all --key alice "+flags, "one policy")
		}
		s.expect(2, "repair acme/shop --all --key alice", "exclude each other")
		s.expect(2, "repair --all", "needs --key")
		s.agree(s.allow("new"))
		s.expect(1, "repair --all --key mallory --journal alice.journal", "no policy that your key approves")
	})
}

func TestAllDoesNotConfirmUnopenedStores(t *testing.T) {
	r := &policyRepair{command: command{all: true, keys: []string{"alice"}, out: "confirm.json", threshold: 2}}
	r.report = report{Name: "acme/shop", UnopenedStores: 1}
	if err := r.checkUnopenedStores(); err != nil {
		t.Errorf("a round without a confirmation gives %v", err)
	}
	r.report.Steps = []stepReport{{Kind: govern.ConfirmRegisters}}
	const want = "claviger repair acme/shop --confirm --key alice --out acme+shop.repair.json"
	if err := r.checkUnopenedStores(); err == nil || !strings.HasSuffix(err.Error(), want) {
		t.Errorf("got %v, want a refusal with %q, which leaves the file of the other policies alone", err, want)
	}
}
