package repair

import (
	"bytes"
	"encoding/base64"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// twoOfThree makes Mallory a third approver, and names all three.
func twoOfThree(builds ...string) *govern.Document {
	d := documentAllowing(builds...)
	d.Approvers.Keys = nil
	for i, name := range []string{"alice", "bob", "mallory"} {
		d.Approvers.Keys = append(d.Approvers.Keys, governtest.New(byte(i+1)).Text()+" "+name)
	}
	return d
}

func TestNewLaptopNeedsTheOldJournal(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.mustRun(s.proposeCommand(twoOfThree("old", "new")) + " --key alice")
		s.mustRun("key rotate acme/shop --key bob --key mallory")
		s.loseChanges(func() { s.proposeAndApprove(s.proposeCommand(twoOfThree("new"))) })
		panicOnError(os.Rename("bob.journal", "old-laptop"))

		s.mustWait("repair --key mallory", "nothing lost")
		for range 2 { // the first run must not begin a journal that counts
			s.expectExit(1, "repair --key bob --json", `"reason":"journal_missing"`)
		}
		s.expectKeys("without Bob's journal", false, false)
		panicOnError(os.Rename("old-laptop", "bob.journal"))
		s.mustWait("repair --key bob", "revokes")
		s.mustRun("repair --key mallory", "revokes")
		s.expectKeys("after the repair", false, true)
	})
}

func TestJournalOfALinkedKeyIsFound(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		panicOnError(os.Mkdir(".ssh", 0o700))
		panicOnError(os.Mkdir("dotfiles", 0o700))
		panicOnError(os.Rename("alice", "dotfiles/id"))
		panicOnError(os.Symlink("../dotfiles/id", ".ssh/id"))
		panicOnError(os.Symlink("dotfiles/id", "alice"))
		s.proposeAndApprove(s.allowCommand("new"))
		if got := s.runRepairs("").Journals; !slices.Equal(got, []string{"dotfiles/id.journal", "operator.journal"}) {
			s.t.Errorf("journals = %q, want the one beside the link's target and the operator's", got)
		}
	})
}

func TestFirstRotationAsksForAllStarted(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.loseChanges(func() {})
		s.expectExit(1, "repair acme/shop --all-started"+bothKeys, "too early for --all-started")
		if r := s.runRepair("acme/shop" + bothKeys); !r.Complete || !r.AwaitsAllStarted {
			s.t.Errorf("report after the confirmation = %+v, want it complete, but waiting for --all-started", r)
		}
		s.mustRun("key rotate acme/shop"+bothKeys, "claviger repair acme/shop --all-started", "version=2,record=")
		s.mustWait("repair acme/shop --all-started --key alice", "who run: claviger repair acme/shop --key YOUR_KEY --all-started")
		s.mustRun("repair acme/shop --all-started --key bob")
		if s.runRepair("acme/shop --key alice").AwaitsAllStarted {
			s.t.Error("--all-started has not ended the repair")
		}
		if loss := s.requestHold("new", api.HoldRequest{}).Loss; loss != (api.Loss{}) {
			s.t.Errorf("the loss is still reported to workloads after --all-started: %+v", loss)
		}
		if out := s.mustRun("key rotate acme/shop" + bothKeys); strings.Contains(out, "WARNING") {
			s.t.Errorf("the warning stays:\n%s", out)
		}
	})
}

// If a workload does not know which key version its data has, the repair lists the candidates and suggests no --move command.
func TestGuessedVersionGetsNoCommand(t *testing.T) {
	testtier.Long(t)
	first, second := api.Version{Generation: 1, Counter: 1}, api.Version{Generation: 1, Counter: 2}
	for release, report := range map[string]*api.Wanted{
		"current": workloadkeys.Candidates{Oldest: first, Newest: second}.Report(),
		"0.10.0":  {Reason: api.WantedConflict, Generation: 1, Counter: 1},
	} {
		withCluster(t, func(s *testCluster) {
			s.proposeAndApprove(s.allowCommand("new"))
			s.loseChanges(func() { s.proposeAndApprove("key rotate acme/shop") })
			s.mustRun("repair acme/shop" + bothKeys)
			s.requestHold("new", api.HoldRequest{Report: report})
			out := s.mustRun("repair acme/shop"+bothKeys, "could be any from 1")
			if strings.Contains(out, "claviger repair") || strings.Contains(out, "it needs") {
				s.t.Errorf("%s: a guess is printed as a fact or a command:\n%s", release, out)
			}
			s.expectExit(1, "repair acme/shop --all-started"+bothKeys, "the version of program:db is unknown")
			r := s.runRepair("acme/shop --all-started --move program:db=2" + bothKeys)
			if hold := s.requestHold("new", api.HoldRequest{}).Hold; !r.Complete || hold.Generation != 1 || hold.Counter != 2 {
				s.t.Errorf("%s: hold %+v, report %+v; want version 1.2 and a complete repair", release, hold, r)
			}
		})
	}
}

// Any caller of transit can cause a report, with a ciphertext that a revoked build has forged. That ciphertext opens with the reported
// version, so trying the versions must not decide. The advice that keeps the version ends the report.
func TestOldTransitCiphertextIsNoReasonToMoveBack(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		const name = "transit/cards"
		wantRefusal := func() {
			c := s.workloadClient("new")
			defer c.Close()
			if must(workloadkeys.New(c, s.policyConstraint()).ForReading(s.t.Context(), name, 1)) {
				s.t.Fatal("version 1 is allowed")
			}
		}
		s.proposeAndApprove(s.allowCommand("new"))
		s.proposeAndApprove("key rotate acme/shop")
		c := s.workloadClient("new")
		panicOnError(workloadkeys.New(c, s.policyConstraint()).Moved(s.t.Context(), name, 2))
		c.Close()
		s.restoreWithoutLoss()
		wantRefusal()

		const keep = "--move program:transit/cards=2"
		if out := s.mustRun("repair acme/shop"+bothKeys, "a revoked build can forge", keep); strings.Contains(out, "the one that opens it") {
			s.t.Errorf("the advice lets a forged ciphertext choose the version:\n%s", out)
		}
		s.mustRun("repair acme/shop " + keep + bothKeys)
		wantRefusal()
		if r := s.runRepair("acme/shop" + bothKeys); len(r.Tasks) > 0 {
			s.t.Errorf("tasks after the move: %+v", r.Tasks)
		}
	})
}

// The key names of an app called "transit" begin like those of the agent, but such a key has only one version that opens its data.
func TestAppNamedTransitGetsTheAdviceForApps(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.proposeAndApprove("key rotate acme/shop")
		c := s.workloadClient("new")
		defer c.Close()
		name := must(workloadkeys.New(c, s.policyConstraint()).Name(s.t.Context(), "transit/key/db"))
		panicOnError(name.Moved(s.t.Context(), api.Version{Generation: api.FirstGeneration, Counter: 2}))
		var missing workloadkeys.Record // so the report names no root
		panicOnError(missing.Dispute(s.t.Context(), name, 1))

		if out := s.mustRun("repair acme/shop"+bothKeys, "the one that opens it"); strings.Contains(out, "min_decryption_version") {
			s.t.Errorf("the app gets the advice for transit:\n%s", out)
		}
	})
}

func TestFunctionKeyMovesOnlyInAnswerToAReport(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		const project = "program:functions/project/0a"
		request := func(r api.HoldRequest) api.HoldReply {
			c := s.workloadClient("new")
			defer c.Close()
			r.Constraint, r.Holder = "POLICY:"+s.policy.String(), must(api.ParseHolder(project))
			return must(c.Hold(s.t.Context(), r))
		}
		s.proposeAndApprove(s.allowCommand("new"))
		request(api.HoldRequest{Set: &api.Hold{Generation: 1, Counter: 1}})
		s.loseChanges(func() {})
		s.mustRun("repair acme/shop" + bothKeys)
		s.proposeAndApprove("key rotate acme/shop")

		move := "key moved acme/shop " + project + " --key-version 2 --generation 1"
		s.expectExit(1, move+bothKeys, "function hosts keep copies")
		s.expectExit(1, "repair acme/shop --move "+project+"=2"+bothKeys, "function hosts keep copies")
		s.mustRun(move, "warning: moving a function key")
		request(api.HoldRequest{Report: &api.Wanted{Reason: api.WantedConflict, Generation: 1, Counter: 2}})
		s.proposeAndApprove(move)
		if hold := request(api.HoldRequest{}).Hold; hold.Counter != 2 {
			s.t.Errorf("the answer has not moved the key: %+v", hold)
		}
		request(api.HoldRequest{Report: &api.Wanted{Reason: api.WantedConflict, Generation: 1, Counter: 1}})
		s.mustRun("repair acme/shop --move " + project + "=1" + bothKeys)
		if hold := request(api.HoldRequest{}).Hold; hold.Counter != 1 {
			s.t.Errorf("the repair has not moved the key: %+v", hold)
		}
	})
}

func TestRotationGuessesNoRootAfterADiscardedEpoch(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		var before string
		s.loseEpoch(func() { // its root becomes the default
			s.proposeAndApprove("key rotate acme/shop --generation 1")
			before = s.requestKey("new", 2)
		})
		s.reopenUnfinished()
		withoutJournals(func() {
			s.expectExit(1, "key rotate acme/shop"+bothKeys, "may have used any root")
			s.mustRun("key rotate acme/shop --generation 1")
		})
		s.mustRun("key rotate acme/shop --key bob --key alice", "gives the same keys again")
		if before == "" || s.requestKey("new", 2) != before {
			s.t.Error("the repeated rotation gives a different key for version 2")
		}
	})
}

func TestPublicKeyOfACounterSurvivesARecovery(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.proposeAndApprove("key rotate acme/shop")
		line := "key public --name inbox --age --key-version 2 --policy " + s.policyConstraint()
		before := s.mustRun(line)
		s.restoreWithoutLoss()
		if after := s.mustRun(line); after != before {
			s.t.Errorf("version 2 had the public key %s, and has %s now", before, after)
		}
	})
}

// A 'key enable' after the repair is a new decision. The repair must not mistake it for the repetition of a lost one, and disable the
// version again.
func TestRepairDoesNotUndoALaterEnable(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.proposeAndApprove("key rotate acme/shop")
		s.proposeAndApprove("key disable acme/shop --key-version 1")
		s.loseChanges(func() {
			s.proposeAndApprove("key enable acme/shop")
			s.proposeAndApprove("key disable acme/shop --key-version 1")
		})
		s.mustRun("repair acme/shop" + bothKeys)
		s.proposeAndApprove("key enable acme/shop")
		s.proposeAndApprove("key rotate acme/shop")
		if r := s.runRepair("acme/shop" + bothKeys); len(r.Steps) > 0 || s.readPolicy().Disabled != 0 {
			s.t.Errorf("the repair disables the version again: %+v", r)
		}
	})
}

func TestApproverKeyOfSmallOrderIsRefused(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		neutral := append([]byte{1}, bytes.Repeat([]byte{0}, 31)...)
		wire := ssh.Marshal(struct{ Type, Key string }{ssh.KeyAlgoED25519, string(neutral)})
		weak := ssh.KeyAlgoED25519 + " " + base64.StdEncoding.EncodeToString(wire)
		clitest.Write(s.t, "weak.pub", weak)
		s.expectExit(2, "policy new acme/weak --approver weak.pub", "small order")
		s.expectExit(2, "cluster team weak --member weak.pub --key operator", "small order")

		d := documentAllowing("new")
		d.Writers = []string{weak}
		s.expectExit(2, s.proposeCommand(d)+" --key alice", "small order")
		s.proposeAndApprove(s.allowCommand("new"))
		s.expectExit(2, s.proposeCommand(d)+" --key alice", "small order")
	})
}
