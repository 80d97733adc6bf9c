package policy

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern/governtest"
)

func TestApplyCollectsSignaturesAndSignsOnce(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.writePolicy("shop", "new", "next")
		s.expectExit(4, applyFolder, "revokes", "allows", "1 planned")
		s.expectExit(4, applyFolder+bothKeys+" --dry-run", "1 planned")
		s.expectExit(1, applyFolder+" --key mallory --json", admin.CodeNotAuthorized)
		s.expectExit(4, applyFolder+" --key alice"+s.expiresIn(3), "waiting for 1 more approval")
		before := s.readFile("alice.journal")
		s.expectExit(4, applyFolder+" --key alice", "1 waiting")
		if s.readFile("alice.journal") != before {
			s.t.Error("a repeated apply has signed something")
		}
		s.expectExit(0, applyFolder+" --key bob --key mallory", "1 applied")
		for range 2 { // the journal learns once that the statement was applied
			s.expectExit(0, applyFolder+" --key alice", "1 unchanged")
			if added := strings.TrimPrefix(s.readFile("alice.journal"), before); strings.Count(added, "\n") != 1 {
				s.t.Errorf("an apply without a change has added to the journal: %q, want one line", added)
			}
		}
		s.failOnError(s.obtainKey("next"))
	})
}

func TestApplyRefusesAnOutdatedCheckout(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.expectExit(0, "policy revoke acme/shop "+buildOf("old")+bothKeys)
		s.writePolicy("web")
		s.expectExit(1, applyFolder+bothKeys, "REVOKED build", "add --create", "2 failed")
		s.expectExit(1, applyFolder+bothKeys+" --create", "1 applied, 1 failed")
		if s.obtainKey("old") == nil {
			s.t.Error("the revoked build has obtained a key")
		}
	})
}

func TestApplyDoesNotUndoLaterChanges(t *testing.T) {
	plain := policyText("shop", "old", "new")
	for name, c := range map[string]struct{ earlier, later, want string }{
		"writer":    {plain + fmt.Sprintf("writers: [%q]\n", governtest.New(3).Text()), plain, "REMOVED writer"},
		"approver":  {strings.Replace(plain, "[", fmt.Sprintf("[%q, ", governtest.New(3).Text()), 1), plain, "REMOVED approver"},
		"firmware":  {plain, plain + "    tcb: {accept: [UpToDate]}\n", "removed or edited"},
		"threshold": {strings.Replace(plain, "threshold: 2", "threshold: 1", 1), plain, "need 1 of 2"},
		"key names": {plain, plain + "keys: [{name: db}]\n", "has keys"},
		"freshness": {plain + "freshness: key\n", plain, "may be as old"},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(s *testCluster) {
				s.writeFile("policies/shop.yaml", c.earlier)
				s.expectExit(0, applyFolder+bothKeys)
				s.writeFile("later.yaml", c.later)
				s.expectExit(0, "policy propose later.yaml"+bothKeys)
				s.expectExit(1, applyFolder+bothKeys+" --json", `"reason":"outdated"`, c.want)
				s.expectExit(1, "policy propose policies/shop.yaml --json"+bothKeys, `"reason":"outdated"`, c.want)

				withNextBuild := strings.NewReplacer("allow:\n", "allow:\n  - sgx: {enclave: "+strings.TrimPrefix(buildOf("next"), "C:")+"}\n")
				s.writeFile("policies/shop.yaml", withNextBuild.Replace(c.earlier))
				s.expectExit(1, applyFolder+bothKeys+" --json", `"reason":"outdated"`, c.want)
				s.writeFile("policies/shop.yaml", withNextBuild.Replace(c.later))
				s.expectExit(0, applyFolder+bothKeys, "1 applied")
			})
		})
	}
}

func TestApplyFindsOldRevocationsInTheJournal(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		images := []string{"new"}
		for i := range 28 { // these documents exceed the history that the cluster stores
			s.writePolicy("shop", images...)
			s.expectExit(0, applyFolder+bothKeys)
			images = append(images, fmt.Sprint("release-", i))
		}
		s.writePolicy("shop", "old", "new")
		s.expectExit(4, applyFolder, "no longer stores")
		s.expectExit(1, applyFolder+bothKeys, "REVOKED build")
	})
}

func TestApplyKeepsAWaitingRevocation(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.expectExit(0, "policy revoke acme/shop "+buildOf("old")+" --key alice")
		s.expectExit(0, applyFolder+bothKeys, "is still waiting")
		s.writePolicy("shop", "old", "new", "next")
		s.expectExit(1, applyFolder+bothKeys+" --json", admin.CodeRevocationWaiting)
	})
}

func TestApplySignsOnlyReviewedStatements(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.writePolicy("shop", "new")
		plan := s.runApply(4, s.expiresIn(3))
		reviewed := applyFolder + bothKeys + " --create --expires " + plan.Expires + " --proposal " + plan.Policies[0].Statement
		s.writePolicy("shop", "swapped")
		s.expectExit(1, reviewed, "no longer in the plan", "1 planned")
		s.writePolicy("shop", "new")
		s.writePolicy("web")
		s.expectExit(4, reviewed, "1 applied, 1 planned")
		s.expectExit(4, reviewed, "1 unchanged, 1 planned")
	})
}

func TestApplyRepeatsAReplacedProposalButNoRejectedOne(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		var hash string
		for _, image := range []string{"a", "b", "a", "a", "b", "a"} {
			s.writePolicy("shop", "old", "new", image)
			hash = s.runApply(4, "--key alice").Policies[0].Statement
		}
		reject := "policy reject acme/shop --key alice --proposal " + hash
		s.expectExit(0, reject)
		s.expectExit(0, reject, "nothing to change")
		s.expectExit(1, applyFolder+" --key alice", "rejected or replaced")
		s.expectExit(4, applyFolder+" --key alice"+s.expiresIn(30), "1 waiting")
	})
}

func TestApplyWaitsForTheRepair(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.loseChanges(func() {
			s.writePolicy("web")
			s.expectExit(0, applyFolder+" --create --key alice")
			s.expectExit(0, "policy revoke acme/shop "+buildOf("old")+bothKeys)
		})
		s.expectExit(1, applyFolder+" --json", `"reason":"unconfirmed"`, `"reason":"not_found"`)
		s.writePolicy("shop", "new")
		s.expectExit(1, applyFolder+" --dry-run --key alice", "revokes", "awaits its repair", "1 planned")
		s.signLists(governtest.Person.Reopen)
		for _, file := range s.runApply(1, "--create --key alice").Policies {
			if file.Reason != admin.CodeJournalAhead {
				s.t.Errorf("%s: reason = %q, want journal_ahead", file.Name, file.Reason)
			}
		}
	})
}

func TestApplyReadsFilesAsPeopleSaveThem(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		text := policyText("shop", "old", "new")
		s.failOnError(os.Remove("policies/shop.yaml"))
		s.writeFile("policies/.github/ci.yml", "on: push")
		s.expectExit(2, applyFolder+" --json", admin.CodeNoFiles)
		for _, saved := range []string{
			"\ufeff" + strings.ReplaceAll(text, "\n", "\r\n"),
			"\xff\xfe" + strings.ReplaceAll(text, "", "\x00")[1:],
			"---\n# release 1.4\n" + policyText("shop", "new", "old"),
		} {
			s.writeFile("policies/team/Shop.YML", saved)
			s.expectExit(0, applyFolder, "1 unchanged")
		}
		s.expectExit(0, "policy check policies", "acme/shop")
		s.writePolicy("shop", "new")
		s.expectExit(2, applyFolder+" --json", admin.CodeDuplicatePolicy, "Shop.YML")

		before := s.readFile("alice.journal")
		web := policyText("web")
		for _, invalid := range []string{"", web + "alow: []\n", web + "---\n" + policyText("db"), "<<<<<<< HEAD\n" + web, web + strings.Repeat("#", maxDocument)} {
			s.writeFile("policies/team/Shop.YML", invalid)
			s.expectExit(2, applyFolder+bothKeys+" --json", `"reason":"invalid"`, "Shop.YML")
		}
		if s.readFile("alice.journal") != before {
			s.t.Error("a folder with an invalid file was signed")
		}
		s.expectExit(2, "policy apply missing", "does not exist")
		s.expectExit(2, applyFolder+" --proposal 4fe6", "whole hash")
	})
}

func TestApplyIsSafeToRepeatAfterAnOutage(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.writePolicy("web", "old", "new")
		s.expectExit(0, applyFolder+" --create --key alice", "1 applied")
		s.writePolicy("shop", "new")
		s.writePolicy("web", "new")

		// A journal records a statement just before it is sent, so the cluster receives the first one and then falls silent.
		s.network.LoseAnswersIf(func(int64) bool {
			journal, _ := os.ReadFile("bob.journal")
			return strings.Contains(string(journal), "expires")
		})
		interrupted := s.runApply(1, bothKeys).Policies
		for i, want := range []string{admin.CodeOutcomeUnknown, admin.CodeUnavailable} {
			if got := interrupted[i].Reason; got != want {
				s.t.Errorf("%s fails with %q, want %q: %s", interrupted[i].Name, got, want, interrupted[i].Error)
			}
		}

		s.network.LoseAnswersIf(nil)
		s.expectExit(0, applyFolder+bothKeys, "1 unchanged, 1 applied")
	})
}

// More policies than are handled at a time, all of which write to the same journals.
func TestApplyHandlesManyPoliciesAtOnce(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		const count = 10
		writeAll := func(images ...string) {
			for i := range count {
				s.writePolicy(fmt.Sprint("app-", i), images...)
			}
		}
		writeAll("old", "new")
		s.expectExit(0, applyFolder+" --create --key alice", "1 unchanged, 10 applied")
		writeAll("new")
		for _, file := range s.runApply(0, bothKeys).Policies[:count] {
			if file.State != admin.Applied || "policies/"+strings.TrimPrefix(file.Document.Policy, "acme/")+".yaml" != file.File {
				s.t.Errorf("%s: %s is %s, want that file's policy applied", file.File, file.Document.Policy, file.State)
			}
		}
		writeAll("old", "new")
		s.expectExit(1, applyFolder+bothKeys, "REVOKED build", "1 unchanged, 10 failed")
	})
}

// BenchmarkApplyPlan plans a folder against three nodes on loopback. The nodes run in this process, so the allocations include theirs.
func BenchmarkApplyPlan(b *testing.B) {
	for _, count := range []int{50, 500} {
		b.Run(fmt.Sprint(count), func(b *testing.B) {
			b.Chdir(b.TempDir())
			b.Setenv("PATH", "")
			s := newTestCluster(b, simcluster.Slots[:3])
			writeAll := func(images ...string) {
				for i := range count {
					s.writePolicy(fmt.Sprint("app-", i), images...)
				}
			}
			measure := func(state admin.State, exit int) {
				b.Run(string(state), func(b *testing.B) {
					b.ReportAllocs()
					measured := &testCluster{t: b}
					for b.Loop() {
						out := measured.expectExit(exit, applyFolder+" --key alice --dry-run", fmt.Sprint(count, " ", state))
						if asked := bytes.Count(out, []byte("no workload that")); state == admin.Planned && asked != count {
							b.Fatalf("all nodes have answered for %d policies, want %d", asked, count)
						}
					}
				})
			}
			writeAll("old")
			s.expectExit(0, applyFolder+" --create --key alice")
			measure(admin.Unchanged, 0)
			writeAll("new") // each plan revokes a build, and so asks every node who loses access
			measure(admin.Planned, cli.ExitPending)
		})
	}
}
