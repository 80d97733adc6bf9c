package repair

import (
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
)

func (s *testCluster) applyCommand(d *govern.Document) string {
	s.proposeCommand(d)
	return "policy apply shop.json"
}

func enclaveOf(build string) string { return documentAllowing(build).Allow[0].SGX.Enclave }

func TestLateJobKeepsAWaitingFix(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		const jobKey = " --key mallory"
		s.proposeAndApprove(s.proposeCommand(twoOfThree("bad")))
		s.expectExit(4, s.applyCommand(twoOfThree("fix"))+jobKey)
		s.mustRun(s.applyCommand(twoOfThree("bad")) + jobKey)
		s.expectExit(1, s.applyCommand(twoOfThree("bad", "other"))+jobKey, "discard a revocation")
		s.expectExit(1, "key rotate acme/shop"+bothKeys, "discard a revocation")
	})
}

func TestAdviceToSignAgainWorksOnTheSameDay(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("old", "new"))
		revoke := "policy revoke acme/shop C:" + enclaveOf("old") + " --key alice"
		s.mustRun(revoke)
		for range 2 {
			s.mustRun("policy reject acme/shop --key bob")
			_, refusal, _ := s.tryCommand(s.t.Context(), "key rotate acme/shop --key alice")
			s.mustRun(revoke + regexp.MustCompile(` --expires \S+`).FindString(refusal))
		}
	})
}

func TestAbsentApproverLearnsHowToSettleASkippedStep(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.proposeCommand(twoOfThree("old", "new")))
		s.loseChanges(func() { s.proposeAndApprove(s.proposeCommand(twoOfThree("new"))) })
		const others = " --key bob --key mallory"
		id := s.runRepair("acme/shop --dry-run" + others).Steps[0].ID.String()
		s.mustRun("repair acme/shop --skip " + id + others)

		next := s.runRepair("acme/shop --key alice --journal bob.journal").Next
		if !strings.Contains(next, "--repeat") {
			t.Fatalf("the absent approver is told %q, want advice on a skipped step", next)
		}
		s.runRepair("acme/shop --key bob --repeat " + id)
		if s.requestKey("old", 1) != "" {
			t.Error("the advice has not revoked the build")
		}
	})
}

func TestGivingUpNamesEveryRemoval(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("old", "bad", "new"))
		s.mustRun(s.allowCommand("new") + " --key alice")
		reject := "policy reject acme/shop --proposal " + s.waitingHash()
		s.mustRun(reject + " --key bob")
		s.expectExit(1, "key rotate acme/shop --key alice", enclaveOf("old"), enclaveOf("bad"))
		s.expectExit(0, reject+" --key alice", enclaveOf("old"), enclaveOf("bad"))
		s.mustRun("key rotate acme/shop" + bothKeys)
	})
}

func TestOneKeyCannotClaimARemoval(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.proposeCommand(twoOfThree("old", "new")))
		s.loseChanges(func() { s.proposeAndApprove("key rotate acme/shop") })
		p := s.readPolicy()
		s.forgeChain(p, mallory, govern.Statement{Kind: govern.Change, Epoch: p.Epoch, Document: twoOfThree("old")})
		s.runRepair("acme/shop --journal forged" + bothKeys)
		if s.readPolicy().Counter != 2 {
			t.Error("one key's journal has stopped the repair")
		}
	})
}

func TestForeignRefusalHidesNoRevocation(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.proposeCommand(twoOfThree("new")))
		s.loseChanges(func() {
			s.proposeAndApprove(s.proposeCommand(twoOfThree("new", "old")))
			s.proposeAndApprove(s.proposeCommand(twoOfThree("new")))
		})
		// 0.12.0 recorded no index for a waiting signature.
		clitest.Write(t, "alice.journal", editJournal("alice.journal", func(e *journal.Entry) { e.Index = 0 }))
		clitest.Write(t, "other", editJournal("alice.journal", func(e *journal.Entry) { e.Refused = !e.Done }))
		s.runRepair("acme/shop --journal other --key alice --key mallory")
		if s.requestKey("old", 1) != "" {
			t.Error("the repair has allowed a build whose revocation is in the signer's journal")
		}
	})
}

func TestRemovedFirmwareCausesAWarning(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		allowing := func(firmware, image string) *govern.Document {
			d := documentAllowing("new")
			f, i := strings.Repeat(firmware, 48), strings.Repeat(image, 48)
			d.Allow = []govern.Alternative{{TDX: &govern.TDX{MRTD: f, RTMR0: f, RTMR1: i, RTMR2: i}}}
			return d
		}
		s.proposeAndApprove(s.proposeCommand(allowing("f1", "a1")))
		s.proposeAndApprove(s.proposeCommand(allowing("f2", "a1")))
		s.expectExit(0, s.applyCommand(allowing("f1", "a2"))+" --json"+bothKeys, "weakens: this accepts firmware")
	})
}

func TestRemovedKeyNameDoesNotReturnInPart(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		with := func(rules ...govern.KeyRule) *govern.Document {
			d := documentAllowing("new")
			d.Keys = append(rules, govern.KeyRule{Name: "web"})
			return d
		}
		s.proposeAndApprove(s.proposeCommand(with(govern.KeyRule{Name: "db", Purposes: []string{"raw/32"}})))
		s.proposeAndApprove(s.proposeCommand(with(govern.KeyRule{Name: "db"})))
		s.proposeAndApprove(s.proposeCommand(with()))
		outdated := with(govern.KeyRule{Name: "db", Purposes: []string{"raw/32"}})
		outdated.Allow = documentAllowing("new", "next").Allow
		s.expectExit(1, s.applyCommand(outdated)+bothKeys, "restriction of keys")
	})
}

func TestEarlierLimitDoesNotReturn(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		with := func(limit uint64, builds ...string) *govern.Document {
			d := documentAllowing(builds...)
			d.Limits = &govern.Limits{ReleasesPerMinute: limit}
			return d
		}
		s.proposeAndApprove(s.proposeCommand(with(12, "new")))
		s.proposeAndApprove(s.proposeCommand(with(24, "new")))
		s.proposeAndApprove(s.proposeCommand(with(2, "new")))
		s.expectExit(1, s.applyCommand(with(12, "new"))+bothKeys, "restriction of limits")
	})
}

func TestOneKeyCannotBanABuild(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.proposeCommand(twoOfThree("new")))
		s.loseChanges(func() {})
		change := func(builds ...string) govern.Statement {
			return govern.Statement{Kind: govern.Change, Document: twoOfThree(builds...)}
		}
		s.forgeChain(s.readPolicy(), mallory, change("new", "next"), change("new"))
		line := "repair acme/shop --journal forged" + bothKeys
		for _, question := range s.runRepair("acme/shop --journal forged" + bothKeys).Questions {
			line += " --skip " + question.ID.String()
		}
		s.mustRun(line)
		// The same records would remain of a real revocation whose last signer has lost the journal.
		s.expectExit(1, s.applyCommand(twoOfThree("new", "next"))+bothKeys, "policy propose")
		s.proposeAndApprove(s.proposeCommand(twoOfThree("new", "next")) + " --bring-back")
		s.mustRun(s.applyCommand(twoOfThree("new", "next", "later")) + bothKeys)
	})
}
