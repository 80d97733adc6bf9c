package repair

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

func TestFileOfAnotherPolicyCountsAsNoJournal(t *testing.T) {
	testtier.Long(t)
	withoutClosing(t, func(s *testCluster) {
		proposeForOneOfTwo := func(name string, builds ...string) string {
			d := documentAllowing(builds...)
			d.Policy = name
			d.Approvers.Threshold = 1
			return s.proposeCommand(d)
		}
		s.proposeAndApprove(proposeForOneOfTwo("acme/other", "new"))
		s.mustRun("key rotate acme/other --key bob")
		s.proposeAndApprove(proposeForOneOfTwo("acme/shop", "old", "new"))
		s.loseChanges(true, func() { s.mustRun(proposeForOneOfTwo("acme/shop", "new") + " --key bob") })

		s.mustRun("repair acme/other --key bob --out repair.json")
		for _, flag := range []string{"--with", "--journal"} {
			s.expectExit(1, "repair acme/shop --confirm --key alice "+flag+" repair.json", "written for another policy", "journals were not read")
		}
		s.mustRun("repair acme/shop --key bob --out repair.json")
		s.mustRun("repair acme/shop --confirm --key alice --with repair.json", "The policy is confirmed")
		if s.requestKey("old", 1) != "" {
			s.t.Error("the revoked build gets a key after the confirmation")
		}
	})
}

const unreadPipeline = "the journals of these writers were not read: pipeline"

// documentWithWriter makes the key in the file mallory a writer, under the name pipeline.
func documentWithWriter() *govern.Document {
	d := documentAllowing("new")
	d.Writers = []string{governtest.New(3).Text() + " pipeline"}
	return d
}

func TestUnreadJournalOfAWriterIsNamed(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.proposeCommand(documentWithWriter()))
		clitest.Write(s.t, "value", "password")
		s.mustRun(putAsPipeline)
		s.loseChanges(true, func() { s.mustRun(putAsPipeline) })

		s.mustRun("repair acme/shop"+bothKeys, "not seen", unreadPipeline)
		confirmation := s.runRepair("acme/shop --confirm --dry-run" + bothKeys).Steps[0]
		if !slices.Contains(confirmation.Says, unreadPipeline) {
			s.t.Errorf("the confirmation says %q, want also %q", confirmation.Says, unreadPipeline)
		}

		// A copy without its key file counts too, and so does the file for the next approver.
		panicOnError(os.Rename("mallory.journal", "mailed"))
		for _, flags := range []string{"--key alice --journal mailed --out out", "--key bob --with out"} {
			out := s.mustRun("repair acme/shop "+flags, "lacks version 2 of the secret db")
			if strings.Contains(out, unreadPipeline) {
				s.t.Errorf("with %s, the writer's journal counts as unread:\n%s", flags, out)
			}
		}

		// The writer's new journal has nothing from before the recovery. It does not count, and does not block the confirmation.
		s.mustRun(putAsPipeline)
		s.mustRun("repair acme/shop --confirm --journal mallory.journal"+bothKeys, unreadPipeline, "The policy is confirmed")
	})
}

func TestRemovedWriterIsNamedOnlyIfItsWritesMayBeLost(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.proposeCommand(documentWithWriter()))
		s.loseChanges(true, func() { s.proposeAndApprove(s.allowCommand("new")) })
		s.mustRun("repair acme/shop"+bothKeys, unreadPipeline)
		s.mustRun("repair acme/shop --confirm"+bothKeys, unreadPipeline)
	})
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.proposeCommand(documentWithWriter()))
		s.proposeAndApprove(s.allowCommand("new"))
		s.loseChanges(true, func() {})
		if got := s.runRepair("acme/shop" + bothKeys).UnreadWriters; len(got) > 0 {
			s.t.Errorf("unread writers = %q, want none, because the removal survived", got)
		}
	})
}

const putAsPipeline = "secret put acme/shop/db --file value --key mallory"

// loseSecretOfPipeline loses a rotation and a write of a secret. Only the file pipeline.journal records that write.
func (s *testCluster) loseSecretOfPipeline() {
	s.proposeAndApprove(s.proposeCommand(documentWithWriter()))
	clitest.Write(s.t, "value", "password")
	s.mustRun(putAsPipeline)
	s.loseChanges(true, func() {
		s.mustRun(putAsPipeline)
		s.proposeAndApprove("key rotate acme/shop")
	})
	panicOnError(os.Rename("mallory.journal", "pipeline.journal"))
}

func TestPrintedConfirmationKeepsAnEarlierSignersJournals(t *testing.T) {
	testtier.Long(t)
	for _, policies := range []string{"acme/shop", "--all"} {
		withCluster(t, func(s *testCluster) {
			s.loseSecretOfPipeline()
			runPrinted := func(out, key string, wantText ...string) string {
				return s.mustRun(strings.ReplaceAll(printedCommand(out), keyPlaceholder, key), wantText...)
			}
			bobsRun := s.mustRun("repair " + policies + " --key bob --journal pipeline.journal --out repair.json")
			alicesRun := runPrinted(bobsRun, "alice")
			s.expectExit(1, printedCommand(alicesRun), "too early for --confirm")

			s.mustRun(putAsPipeline)
			confirmed := runPrinted(runPrinted(alicesRun, "alice"), "bob", "policy is confirmed")
			if strings.Contains(confirmed, unreadPipeline) {
				s.t.Errorf("repair %s: the writer's journal counts as unread in the confirmation:\n%s", policies, confirmed)
			}
		})
	}
}

func TestSurveyPrintsTheJournalsOfEachPolicy(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.loseSecretOfPipeline()
		want := "claviger repair " + s.policy.String() + " --journal bob.journal --journal pipeline.journal"
		s.mustRun("repair --journal operator.journal --journal bob.journal --journal pipeline.journal", want)
	})
}

// Alice is away with her journal, and the third approver has never signed. The other two follow only the printed commands.
func TestRepairWhileAnApproverIsAway(t *testing.T) {
	testtier.Long(t)
	withoutClosing(t, func(s *testCluster) {
		proposeForTwoOfThree := func(builds ...string) string {
			d := documentAllowing(builds...)
			d.Approvers.Keys = append(d.Approvers.Keys, governtest.New(3).Text()+" carol")
			return s.proposeCommand(d)
		}
		const carol = "mallory" // the file of her key
		s.proposeAndApprove(proposeForTwoOfThree("old", "new"))
		s.loseChanges(true, func() { s.proposeAndApprove(proposeForTwoOfThree("new")) })

		out := s.mustRun("repair --all --key bob --out repair.json", "More approvers must sign")
		carolsCommand := strings.TrimSpace(printedRepair(out, carol))
		s.mustRun(carolsCommand, "1 more must be read, of the approvers", "repeat your command with --confirm")
		out = s.mustRun(carolsCommand+" --confirm", "More approvers must sign")
		s.expectExit(1, printedRepair(out, "bob"), "who has never signed", "--without-journal NAME")
		upToTheName, _, _ := strings.Cut(s.output.String(), "NAME")
		_, afterTheName, _ := strings.Cut(s.output.String(), "NAME")
		flags, _, _ := strings.Cut(afterTheName, "\n")
		s.mustRun(printedRepair(upToTheName, "bob")+"carol"+flags, "The policy is confirmed")
		if s.requestKey("old", 1) != "" || s.requestKey("new", 1) == "" {
			s.t.Errorf("after the repair, want a key only for the new build:\n%s", &s.output)
		}
	})
}
