package repair

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// setBuilds creates or changes a policy of Alice and Bob, and makes it the current one in s.policy.
func (s *testCluster) setBuilds(name string, builds ...string) {
	s.t.Helper()
	d := documentAllowing(builds...)
	d.Policy = name
	s.proposeAndApprove(s.proposeCommand(d))
}

// printedRepair returns the command in the last line of an output, for the owner of a key.
func printedRepair(output, key string) string {
	command := output[strings.LastIndex(output, "claviger repair"):]
	return strings.NewReplacer("claviger ", "", keyPlaceholder, key).Replace(command)
}

func TestAllRepairsFourPoliciesWithSevenCommands(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.setBuilds("acme/a", "old", "new")
		s.setBuilds("acme/b", "old", "new")
		s.setBuilds("acme/unchanged", "new")
		keys := map[api.ID]string{}
		s.loseChanges(true, func() {
			s.setBuilds("acme/lost", "old", "new")
			for _, name := range []string{"acme/a", "acme/b", "acme/lost"} {
				s.setBuilds(name, "new")
				s.proposeAndApprove("key rotate " + name)
				keys[s.policy] = s.requestKey("new", 2)
			}
		})
		s.mustRun("repair --all --dry-run"+bothKeys, "acme/a awaits signatures", "Nothing was signed")
		s.expectExit(1, "repair --all --dry-run --key bob", "acme/unchanged: it needs a repair, but no journal")

		// Only Bob's journal shows that the rotations were applied, so the file returns to Alice.
		out := s.mustRun("repair --all --key alice --out repair.json", "question")
		out = s.mustRun(printedRepair(out, "bob"), "More approvers must sign")
		s.mustRun(printedRepair(out, "alice"), "claviger repair --all --confirm --key alice")
		for _, round := range []string{"--confirm", "--all-started"} {
			out := s.mustRun("repair --all --key alice --out repair.json "+round, "More approvers must sign")
			s.mustRun(printedRepair(out, "bob"), "applied")
		}
		for id, want := range keys {
			s.policy = id
			if want == "" || s.requestKey("new", 2) != want || s.requestKey("old", 1) != "" {
				t.Errorf("%s lacks its rotation or its revocation:\n%s", s.readPolicy().Name, &s.output)
			}
		}
		var result struct {
			Complete bool
			Policies []report
		}
		panicOnError(json.Unmarshal([]byte(s.mustRun("repair --all --json --key alice")), &result))
		if !result.Complete || len(result.Policies) != 4 || strings.Contains(s.output.String(), "another policy") {
			t.Errorf("got %+v, want four complete policies and no warning about the file:\n%s", result, &s.output)
		}
	})
}

func TestAllAsksTheLastSignerBeforeTheUser(t *testing.T) {
	testtier.Long(t)
	withoutClosing(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("old", "new"))
		s.loseChanges(true, func() { s.proposeAndApprove("key rotate acme/shop") })
		out := s.mustRun("repair --all --key alice --out repair.json", "may settle the questions")
		out = s.mustRun(printedRepair(out, "bob"))
		s.mustRun(printedRepair(out, "alice"), "1 step applied")
	})
}

func TestAllContinuesAfterAFailure(t *testing.T) {
	testtier.Long(t)
	withoutClosing(t, func(s *testCluster) {
		for _, name := range []string{"acme/a", "acme/b", "acme/c"} {
			s.setBuilds(name, "new")
		}
		s.loseChanges(true, func() {
			s.mustRun("secret put acme/a/db --file alice.pub" + bothKeys)
			s.mustRun("secret put acme/b/db --file alice.pub" + bothKeys)
		})
		s.mustRun("repair --all --key alice", "--out acme+a+db.request", "--out acme+b+db.request")
		s.expectExit(1, "repair --all --confirm --key alice", "3 of 3", "--out")
		s.expectExit(1, "repair --all --confirm"+bothKeys, "2 of 3", "acme/a: it is too early", "acme/c is confirmed")
		if !s.runRepair("acme/a").Unconfirmed || s.runRepair("acme/c").Unconfirmed {
			t.Errorf("want only the policy without a lost secret to be confirmed:\n%s", &s.output)
		}
	})
}

func TestAllPassesOnThePoliciesOfOthers(t *testing.T) {
	testtier.Long(t)
	withoutClosing(t, func(s *testCluster) {
		s.setBuilds("acme/a", "new")
		d := documentAllowing("new")
		d.Approvers.Keys = []string{governtest.New(1).Text(), governtest.New(3).Text()}
		s.proposeAndApprove(s.proposeCommand(d))
		s.loseChanges(true, func() {})
		s.mustRun("repair --all --confirm --key alice --out repair.json")
		s.mustRun("repair --all --confirm --key bob --with repair.json --out repair.json", "acme/a is confirmed", "not yours")
		s.mustRun("repair --all --confirm --key mallory --with repair.json", "acme/shop is confirmed")
	})
}

func TestAllRefusesDecisionsAboutOnePolicy(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		for _, flags := range []string{"--move program:db=1", "--without-journal bob", "--handover-unsafe"} {
			s.expectExit(2, "repair --all --key alice "+flags, "one policy")
		}
		s.expectExit(2, "repair acme/shop --all --key alice", "exclude each other")
		s.expectExit(2, "repair --all", "needs --key")
		s.proposeAndApprove(s.allowCommand("new"))
		s.expectExit(1, "repair --all --key mallory --journal alice.journal", "no policy that your key approves")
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
