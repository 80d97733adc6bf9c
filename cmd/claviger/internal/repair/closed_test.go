package repair

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// withThreshold returns a document that the named keys approve.
func withThreshold(threshold uint64, approvers []string, builds ...string) *govern.Document {
	d := documentAllowing(builds...)
	d.Approvers = govern.Approvers{Threshold: threshold}
	for i, name := range []string{"alice", "bob", "mallory"} {
		if strings.Contains(strings.Join(approvers, " "), name) {
			d.Approvers.Keys = append(d.Approvers.Keys, governtest.New(byte(i+1)).Text()+" "+name)
		}
	}
	return d
}

var (
	onlyAlice   = []string{"alice"}
	aliceAndBob = []string{"alice", "bob"}
	allThree    = []string{"alice", "bob", "mallory"}
)

// createPolicy also sets s.policy.
func (s *testCluster) createPolicy(d *govern.Document) {
	s.mustRun(s.proposeCommand(d) + " --key alice")
	c := must(s.nodes.Client(nil))
	defer c.Close()
	s.policy = must(c.Policy(s.t.Context(), d.Policy)).ID
}

func (s *testCluster) expectKeys(when string, wantOld, wantNew bool) {
	s.t.Helper()
	if old, new := s.requestKey("old", 1) != "", s.requestKey("new", 1) != ""; old != wantOld || new != wantNew {
		s.t.Errorf("%s: the old build gets a key: %t, and the new one: %t; want %t and %t", when, old, new, wantOld, wantNew)
	}
}

func (s *testCluster) putSecret(want int, value, keys string, wantText ...string) {
	s.t.Helper()
	clitest.Write(s.t, "value", value)
	s.expectExit(want, "secret put acme/shop/db --raw --file value"+keys, wantText...)
}

func TestOneOfTwoNeedsBothApprovers(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.createPolicy(withThreshold(1, aliceAndBob, "old", "new"))
		s.loseChanges(func() { s.mustRun(s.proposeCommand(withThreshold(1, aliceAndBob, "new")) + " --key bob") })
		s.expectKeys("after the restore", false, false)
		s.mustRun("cluster status", "await 'claviger repair': 1, of which 1 are closed")
		s.putSecret(1, "new", " --key alice", "is closed")

		s.mustWait("repair --key alice", "nothing lost", "your key's journal", "CLOSED", "1 of bob", "STAYS LOST", "claviger cluster excuse")
		s.expectKeys("without Bob", false, false)
		s.mustWait("repair --key bob", "revokes", "CHECK that this is the whole policy", "1 of alice")
		s.expectKeys("while only Bob knows of the revocation", false, false)
		s.mustRun("repair --key alice", "revokes")
		s.expectKeys("after the repair", false, true)
	})
}

func TestApproverOnHolidayIsExcusedForOneLoss(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.createPolicy(withThreshold(1, aliceAndBob, "old", "new"))
		s.loseChanges(func() { s.mustRun(s.proposeCommand(withThreshold(1, aliceAndBob, "new")) + " --key bob") })
		s.mustWait("repair --key alice --journal bob.journal", "revokes", "1 of bob")
		s.excuse("bob")
		s.mustRun("repair --key alice", "open and confirmed")
		s.expectKeys("after a repair with a mailed journal", false, true)

		s.loseChanges(func() {})
		s.mustWait("repair --key alice", "CLOSED", "1 of bob")
	})
}

func TestFrozenPolicyReopensWithoutALostKey(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		d := withThreshold(2, aliceAndBob, "new")
		d.Frozen = true
		s.createPolicy(d)
		s.loseChanges(func() {})
		s.mustWait("repair --key alice", "1 of bob")
		s.expectKeys("with one of two signatures", false, false)
		s.excuse("bob")
		s.mustRun("repair --key alice")
		s.expectKeys("after the excuse", false, true)
	})
}

// In each case, Bob and Mallory have revoked a build, and only Alice's journal is complete.
func TestOnlyJournalsOfTheLostPeriodCount(t *testing.T) {
	other := withThreshold(1, aliceAndBob, "new")
	other.Policy = "acme/blog"
	for name, c := range map[string]struct{ beforeLoss, afterLoss func(*testCluster) }{
		"a new laptop has signed for another policy": {
			func(s *testCluster) { s.mustRun("key rotate acme/blog --key bob") },
			func(*testCluster) {},
		},
		"a journal that was begun after the loss sees a second restore": {
			func(*testCluster) {},
			func(s *testCluster) {
				s.mustRun("policy list acme --key bob --signer alice.pub")
				s.loseChanges(func() {})
			},
		},
		"a pipeline keeps no journal": {func(*testCluster) {}, func(*testCluster) {}},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(s *testCluster) {
				s.createPolicy(other)
				s.createPolicy(withThreshold(2, allThree, "new"))
				s.mustRun(s.proposeCommand(withThreshold(2, allThree, "old", "new")) + bothKeys)
				s.loseChanges(func() {
					s.mustRun(s.proposeCommand(withThreshold(2, allThree, "new")) + " --key bob --key mallory")
					panicOnError(os.Remove("bob.journal"))
					c.beforeLoss(s)
				})
				c.afterLoss(s)
				s.expectExit(1, "repair acme/shop"+bothKeys, "CLOSED", "bob has not signed", "append the journal from there")
				s.expectKeys("without Bob's journal", false, false)
				s.mustWait("repair acme/shop --key mallory")
				s.mustRun("repair acme/shop --key alice")
				s.expectKeys("after the repair", false, true)
			})
		})
	}
}

func TestRemovedApproverCanDoNothingAlone(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.createPolicy(withThreshold(1, aliceAndBob, "new"))
		s.loseChanges(func() { s.mustRun(s.proposeCommand(withThreshold(1, onlyAlice, "new")) + " --key alice") })
		s.expectExit(1, s.proposeCommand(withThreshold(1, aliceAndBob, "old", "new"))+" --key bob", "is closed")
		s.mustWait("repair --key bob")
		s.mustWait("repair --key alice", "1 of bob")
		s.expectKeys("while Bob refuses to sign his removal", false, false)
		s.excuse("bob")
		s.mustRun("repair --key alice")
		s.expectKeys("after the repair", false, true)
		s.expectExit(1, "repair acme/shop --key bob", "neither an approver nor a writer")
	})
}

func TestValueOfARemovedWriterBlocksTheConfirmation(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.proposeCommand(documentWithWriter()))
		s.loseChanges(func() { s.proposeAndApprove(s.allowCommand("new")) })
		s.reopenUnfinished()
		s.putSecret(0, "leaked", " --key mallory")
		s.mustWait("repair acme/shop"+bothKeys, "was stored since the loss, by a key that the lost statements remove")
		s.expectExit(1, "policy registers acme/shop --confirm"+bothKeys, "claviger repair")
		s.putSecret(0, "fresh", bothKeys)
		s.mustRun("repair acme/shop"+bothKeys, "open and confirmed")
	})
}

func TestEveryConfirmationChecksTheSecrets(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.putSecret(0, "withdrawn", bothKeys)
		s.loseChanges(func() { s.mustRun("secret delete acme/shop/db" + bothKeys) })
		s.mustWait("repair"+bothKeys, "open, but not confirmed")
		s.expectExit(1, "policy registers acme/shop --confirm"+bothKeys, "claviger repair")
		s.mustRun("secret delete acme/shop/db" + bothKeys)
		s.mustRun("repair" + bothKeys)
	})
}

func TestSkippedRetirementLeavesItsVersionDisabled(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.mustRun("key rotate acme/shop" + bothKeys)
		s.loseChanges(func() { s.recordRetirementOfEarlierRelease("") })
		skip := regexp.MustCompile(` --skip \w+`).FindString(s.mustWait("repair acme/shop --dry-run"+bothKeys, "retire-keys"))
		for _, round := range []string{skip, " --all-started"} {
			s.mustRun("repair acme/shop" + bothKeys + round)
		}
		if s.requestKey("new", 1) != "" || s.requestKey("new", 2) == "" {
			t.Error("the policy does not release exactly version 2")
		}
		s.mustRun("key enable acme/shop" + bothKeys)
		if r := s.runRepair("acme/shop" + bothKeys); !r.Complete || len(r.Steps) > 0 {
			t.Errorf("the repair undoes the later enable: %+v", r)
		}
	})
}

func TestSignerWithoutAJournalIsToldOfTheLoss(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.createPolicy(withThreshold(1, aliceAndBob, "new"))
		s.loseChanges(func() {})
		s.excuse("bob")
		s.mustRun("repair --key alice")
		const warning = "no journal here has this policy from before it"
		allow := s.proposeCommand(withThreshold(1, aliceAndBob, "old", "new")) + " --dry-run"
		if strings.Contains(s.mustRun(allow+" --key alice"), warning) {
			t.Error("an approver with an older journal is warned")
		}
		s.mustRun(allow+" --key bob", warning)
	})
}

func TestListOfWaitingItemsSavesTheHistory(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.createPolicy(withThreshold(1, aliceAndBob, "old", "new"))
		s.loseChanges(func() {
			s.mustRun(s.proposeCommand(withThreshold(1, aliceAndBob, "new")) + " --key alice")
			s.mustRun("policy list acme --waiting --key bob")
		})
		s.excuse("alice")
		s.mustRun("repair --key bob")
		s.expectKeys("after a repair with Bob's journal alone", false, true)
	})
}

func TestLostStatementOfOperatorsIsFoundAfterItsNumberIsReused(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.loseChanges(func() { s.mustRun("cluster team late --member alice.pub --key operator") })
		panicOnError(os.Rename("operator.journal", "absent.journal"))
		s.mustRun("cluster team other --member alice.pub --key operator")
		s.mustRun("repair --journal absent.journal", "cluster team late")
	})
}

func TestBuildIsRevokedBeforeTheReopening(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.proposeNames("v1", "v2", "-"))
		s.loseChanges(func() {})
		s.expectExit(1, "policy revoke acme/shop v1"+bothKeys, "is closed", "claviger repair")
		s.expectExit(1, "repair acme/shop --revoke v9 --key alice", "no build has had this name")
		s.mustWait("repair acme/shop --revoke v1 --key alice", "--key YOUR_KEY --revoke v1")
		s.mustWait("repair --key bob")
		s.expectKeys("while the approvers disagree", false, false)
		s.mustRun("repair acme/shop --revoke v1 --key bob")
		s.expectKeys("after the repair", false, true)
	})
}

// documentWithImage allows the enclave "old", and one VM image on two firmwares.
func documentWithImage() *govern.Document {
	d := documentAllowing("old")
	for firmware := range uint16(2) {
		image := sim.Image{Kind: enclave.TDX, Name: "guest", Firmware: firmware}
		rtmr := func(n int) string { return fmt.Sprintf("%x", image.RTMR(n)) }
		d.Allow = append(d.Allow, govern.Alternative{TDX: &govern.TDX{MRTD: fmt.Sprintf("%x", image.MRTD()), RTMR0: rtmr(0), RTMR1: rtmr(1), RTMR2: rtmr(2)}})
	}
	return d
}

func TestRepairRevokesAnImageOnEveryFirmware(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		d := documentWithImage()
		s.proposeAndApprove(s.proposeCommand(d))
		s.loseChanges(func() {})
		s.mustRun("repair acme/shop --revoke " + buildmatch.ID(d.Allow[1]) + bothKeys)
		if allowed := govern.InForce(must(govern.Trace(new(s.readPolicy())))).Allow; len(allowed) != 1 || allowed[0].SGX == nil {
			s.t.Errorf("the policy allows %v, want only the enclave", allowed)
		}
	})
}

func TestRepairRepeatsTheRemovalOfOneFirmware(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		d := documentWithImage()
		s.proposeAndApprove(s.proposeCommand(d))
		s.loseChanges(func() { s.proposeAndApprove("policy revoke acme/shop " + buildmatch.ID(d.Allow[1]) + " --entry-only") })
		s.mustRun("repair" + bothKeys)
		allowed := govern.InForce(must(govern.Trace(new(s.readPolicy())))).Allow
		if len(allowed) != 2 || buildmatch.ID(allowed[1]) != buildmatch.ID(d.Allow[2]) {
			s.t.Errorf("the policy allows %v, want the enclave, and the image on its second firmware", allowed)
		}
	})
}

func TestAdviceRepeatsTheRemovalOfOneFirmware(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		d := documentWithImage()
		s.proposeAndApprove(s.proposeCommand(d))
		removal := buildmatch.ID(d.Allow[1]) + " --entry-only"
		s.mustRun("policy revoke acme/shop " + removal + " --key alice")
		s.restoreWithoutLoss()
		s.expectExit(1, "key rotate acme/shop --key alice", removal)
	})
}

func TestStepThatNeedsALostKeyCanBeGivenUp(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.loseChanges(func() { s.mustRun(s.allowCommand("old", "new") + bothKeys) })
		s.excuse("bob")
		skip := regexp.MustCompile(` --skip \w+`).FindString(s.mustWait("repair --key alice", "needs an approver who is excused"))
		s.mustRun("repair --key alice" + skip)
		s.expectKeys("after the repair", false, true)
	})
}

// Each journal records another successor of the same statement as applied.
func TestForkIsAQuestion(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.createPolicy(withThreshold(1, aliceAndBob, "old", "new"))
		p := s.readPolicy()
		var revocation string
		s.loseChanges(func() {
			s.mustRun(s.proposeCommand(withThreshold(1, aliceAndBob, "new")) + " --key alice")
			revocation = shortID(s.readPolicy().Last)
		})
		s.forgeChain(p, bob, govern.Statement{Kind: govern.Change, Document: withThreshold(1, aliceAndBob, "old")})
		s.admitForgery()
		clitest.Write(t, "bob.journal", clitest.Read(t, "bob.journal")+clitest.Read(t, "forged"))

		s.mustWait("repair --key bob")
		s.mustWait("repair --key alice", "the journals DISAGREE")
		s.mustWait("repair --key bob", "the journals DISAGREE")
		s.expectKeys("without an answer", false, false)
		answers := " --repeat " + revocation
		for _, q := range s.runRepair("--key alice").Questions {
			if shortID(q.ID) != revocation {
				answers += " --skip " + shortID(q.ID)
			}
		}
		s.mustWait("repair --key alice" + answers)
		s.mustRun("repair --key bob" + answers)
		s.expectKeys("after the answers", false, true)
	})
}

func TestSecondCrashDuringTheRepair(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		checkRepaired := s.losePolicy()
		s.mustWait("repair --key bob")
		s.loseChanges(func() {})
		s.mustWait("repair --key bob")
		s.mustRun("repair --key alice")
		checkRepaired()
	})
}

// An operator with an outdated folder and no record of signed epochs restores the same disk a second time.
func TestReusedEpochNeedsAnotherRestore(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.proposeCommand(twoOfThree("old", "new")))
		s.loseChanges(func() {
			s.restoreWithoutLoss()
			s.proposeAndApprove(s.proposeCommand(twoOfThree("new")))
		})
		s.mustWait("repair --key mallory")
		for _, key := range aliceAndBob {
			s.expectExit(1, "repair --key "+key, "must restore the cluster again")
		}
		s.expectKeys("in the reused epoch", false, false)
		s.loseChanges(func() {})
		s.mustRun("repair" + bothKeys)
		s.expectKeys("after another restore", false, true)
	})
}
