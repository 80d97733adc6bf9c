package repair

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

const withoutBob = " --key alice --key mallory"

func TestLostPolicyWaitsForAnUncertainDisable(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		var leaked string
		s.loseChanges(func() {
			s.proposeAndApprove(s.proposeCommand(twoOfThree("new")))
			leaked = s.mustGetKey("new", 1)
			s.proposeAndApprove("key rotate acme/shop")
			s.proposeAndApprove("key disable acme/shop --key-version 1")
			if s.requestKey("new", 1) != "" {
				t.Fatal("the disabled version is still released")
			}
		})
		s.runRepair("acme/shop" + withoutBob)
		if s.requestKey("new", 1) == leaked {
			t.Error("the repair has released a disabled key version without an answer")
		}
	})
}

func TestRepairDoesNotReturnAKeyNameInPart(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		with := func(rules ...govern.KeyRule) string {
			d := twoOfThree("new")
			d.Keys = append(rules, govern.KeyRule{Name: "web"})
			return s.proposeCommand(d)
		}
		s.proposeAndApprove(with())
		s.loseChanges(func() {
			s.proposeAndApprove(with(govern.KeyRule{Name: "db", Purposes: []string{"raw/32"}}))
		})
		s.reopenUnfinished()
		s.proposeAndApprove(with(govern.KeyRule{Name: "db"}))
		s.proposeAndApprove(with())
		s.runRepair("acme/shop" + bothKeys)
		if s.requestKey("new", 1) != "" {
			t.Error("the key name has returned")
		}
	})
}

func TestGivingUpWaivesOnlyWhatItNames(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.proposeCommand(twoOfThree("old", "new")))
		var id string
		s.loseChanges(func() {
			s.proposeAndApprove(s.proposeCommand(twoOfThree("old", "bad", "new")))
			s.proposeAndApprove(s.proposeCommand(twoOfThree("new")))
			id = s.readPolicy().Last.String()
		})
		s.mustRun("policy reject acme/shop --key alice --proposal " + id)
		s.runRepair("acme/shop" + withoutBob)
		if s.requestKey("bad", 1) != "" {
			t.Error("the repair has allowed a revoked build that the rejection did not name")
		}
	})
}

func TestGivingUpALostRevocationTellsTheTruth(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("old", "new"))
		var id string
		s.loseChanges(func() {
			s.proposeAndApprove(s.allowCommand("new"))
			id = s.readPolicy().Last.String()
		})
		s.mustRun("policy reject acme/shop --key bob --proposal "+id, "still repeats it")
		s.runRepair("acme/shop" + bothKeys)
		if s.requestKey("old", 1) != "" {
			t.Error("the repair has not repeated the revocation")
		}
	})
}

func TestLateRejectionHidesNoRevocation(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.proposeCommand(twoOfThree("old", "new")))
		p := s.readPolicy()
		reject := govern.Statement{Kind: govern.Reject}
		s.loseChanges(func() {
			s.mustRun(s.proposeCommand(twoOfThree("new")) + " --key alice --key mallory")
			reject.Proposal = s.readPolicy().Last
			s.mustRun(s.proposeCommand(twoOfThree("new", "next")) + " --key bob") // copies the history
		})
		s.reopenUnfinished()
		s.expectExit(1, "key rotate acme/shop --key bob")
		s.forgeChain(p, mallory, reject)
		s.runRepair("acme/shop --journal forged --key bob")
		s.expectExit(1, "key rotate acme/shop --key bob --key mallory", enclaveOf("old"))
	})
}

func TestKeptRemovalSparesOtherFirmware(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		on := func(firmwares ...string) string {
			d := documentAllowing("new")
			for _, firmware := range firmwares {
				f, i := strings.Repeat(firmware, 48), strings.Repeat("a1", 48)
				d.Allow = append(d.Allow, govern.Alternative{TDX: &govern.TDX{MRTD: f, RTMR0: f, RTMR1: i, RTMR2: i}})
			}
			return s.proposeCommand(d)
		}
		s.proposeAndApprove(on("f1", "f2"))
		s.proposeAndApprove(on("f2"))
		s.proposeAndApprove(on())
		s.loseChanges(func() { s.proposeAndApprove(on("f2") + " --bring-back") })
		if r := s.runRepair("acme/shop" + bothKeys); len(r.Tasks) > 0 {
			t.Errorf("a deliberate return is not repeated: %v", r.Tasks)
		}
	})
}

func TestLostPolicyWithARetirementReturns(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.loseChanges(func() {
			s.proposeAndApprove(s.allowCommand("new"))
			s.proposeAndApprove("key rotate acme/shop")
			s.recordRetirementOfEarlierRelease("")
		})
		s.mustRun("repair acme/shop"+bothKeys, "open and confirmed", "disables key versions up to 1", "NOT in force")
	})
}

// The lost 'key enable' gave back only version 2, because version 1 was retired by then.
func TestRepairDoesNotEnableARetiredVersion(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		leaked := s.mustGetKey("new", 1)
		s.proposeAndApprove("key rotate acme/shop")
		s.proposeAndApprove("key rotate acme/shop")
		s.proposeAndApprove("key disable acme/shop --key-version 2")
		s.loseChanges(func() {
			s.proposeAndApprove("key retire acme/shop --key-version 1 --lose-data-unsafe")
			s.proposeAndApprove("key enable acme/shop")
		})
		s.runRepair("acme/shop" + bothKeys)
		if s.requestKey("new", 1) == leaked {
			t.Error("version 1 is released again")
		}
	})
}

func TestLostPolicyReturnsWithoutItsRetiredVersion(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		var newest string
		s.loseChanges(func() {
			s.proposeAndApprove(s.allowCommand("new"))
			s.proposeAndApprove("key rotate acme/shop")
			s.proposeAndApprove("key rotate acme/shop")
			newest = s.mustGetKey("new", 3)
			s.proposeAndApprove("key disable acme/shop --key-version 2")
			s.proposeAndApprove("key retire acme/shop --key-version 1 --lose-data-unsafe")
			s.proposeAndApprove("key enable acme/shop")
		})
		if tasks := s.runRepair("acme/shop" + bothKeys).Tasks; len(tasks) > 0 {
			t.Errorf("the repair asks for a decision, whose wrong answer would give up the policy: %v", tasks)
		}
		if s.requestKey("new", 1) != "" {
			t.Error("the retired version is released again")
		}
		if got := s.requestKey("new", 3); got != newest {
			t.Errorf("after the repair, version 3 = %q, want %q", got, newest)
		}
	})
}

func TestStepNamesTheChangeThatOthersHaveSkipped(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.proposeCommand(twoOfThree("old", "bad", "new")))
		var skipped string
		s.loseChanges(func() {
			s.proposeAndApprove(s.proposeCommand(twoOfThree("bad", "new")))
			skipped = s.readPolicy().Last.String()[:idDigits]
		})
		s.runRepair("acme/shop --skip " + skipped + withoutBob)
		s.loseChanges(func() { s.mustRun(s.proposeCommand(twoOfThree("old", "new")) + withoutBob) })
		s.runRepair("acme/shop" + withoutBob)

		const repair = "repair acme/shop"
		s.mustWait(repair+" --key bob --journal alice.journal", "repeats the lost change with id "+skipped, adviceOnSkippedSteps)
		s.mustRun(repair + " --key alice --repeat " + skipped)
		if s.requestKey("old", 1) != "" {
			t.Error("the advised repair has not repeated the revocation")
		}
	})
}

func TestReturnIsNotCalledAnUnfinishedRevocation(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.loseChanges(func() {
			s.proposeAndApprove(s.allowCommand("old", "new"))
			s.proposeAndApprove(s.allowCommand("new"))
		})
		s.reopenUnfinished()
		out := s.mustRun(s.allowCommand("old", "new")+" --bring-back --key bob --json", "REVOKED build")
		if strings.Contains(out, "NOT in force") {
			t.Errorf("the policy lacks the build, but a warning says that it has it:\n%s", out)
		}
	})
}

// Mallory's removal is lost. Since the loss, she and Alice have allowed a build and removed a fourth approver.
func TestRepairKeepsTheRemovalsThatNeededARemovedApprover(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		withErin := func(d *govern.Document) *govern.Document {
			d.Approvers.Keys = append(d.Approvers.Keys, governtest.New(4).Text()+" erin")
			return d
		}
		s.createPolicy(withErin(withThreshold(2, allThree, "new")))
		s.loseChanges(func() { s.mustRun(s.proposeCommand(withErin(withThreshold(2, aliceAndBob, "new"))) + bothKeys) })
		change := s.proposeCommand(withThreshold(2, allThree, "new", "next")) + withoutBob
		s.expectExit(1, change, "is closed")
		s.reopenUnfinished()
		s.mustRun(change)
		s.mustRun("repair" + bothKeys)
		p := s.readPolicy()
		if got := govern.InForce(must(govern.Trace(&p))).Approvers.Keys; len(got) != 2 || strings.Contains(strings.Join(got, " "), "erin") {
			t.Errorf("the approvers are %q, want Alice and Bob", got)
		}
	})
}
