package repair

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

func TestFileOfAnotherPolicyCountsAsNoJournal(t *testing.T) {
	onSite(t, func(s *site) {
		proposeForOneOfTwo := func(name string, builds ...string) string {
			d := document(builds...)
			d.Policy = name
			d.Approvers.Threshold = 1
			return s.propose(d)
		}
		s.agree(proposeForOneOfTwo("acme/other", "new"))
		s.run("key rotate acme/other --key bob")
		s.agree(proposeForOneOfTwo("acme/shop", "old", "new"))
		s.lose(true, func() { s.run(proposeForOneOfTwo("acme/shop", "new") + " --key bob") })

		s.run("repair acme/other --key bob --out repair.json")
		for _, flag := range []string{"--with", "--journal"} {
			s.expect(1, "repair acme/shop --confirm --key alice "+flag+" repair.json", "written for another policy", "journals were not read")
		}
		s.run("repair acme/shop --key bob --out repair.json")
		s.run("repair acme/shop --confirm --key alice --with repair.json", "The policy is confirmed")
		if s.key("old", 1) != "" {
			s.t.Error("the revoked build gets a key after the confirmation")
		}
	})
}

const unreadPipeline = "the journals of these writers were not read: pipeline"

// documentWithWriter makes the key in the file mallory a writer, under the name pipeline.
func documentWithWriter() *govern.Document {
	d := document("new")
	d.Writers = []string{governtest.New(3).Text() + " pipeline"}
	return d
}

func TestUnreadJournalOfAWriterIsNamed(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.propose(documentWithWriter()))
		clitest.Write(s.t, "value", "password")
		s.run(putAsPipeline)
		s.lose(true, func() { s.run(putAsPipeline) })

		s.run("repair acme/shop"+both, "not seen", unreadPipeline)
		confirmation := s.repair("acme/shop --confirm --dry-run" + both).Steps[0]
		if !slices.Contains(confirmation.Says, unreadPipeline) {
			s.t.Errorf("the confirmation says %q, want also %q", confirmation.Says, unreadPipeline)
		}

		// A copy without its key file counts too, and so does the file for the next approver.
		check(os.Rename("mallory.journal", "mailed"))
		for _, flags := range []string{"--key alice --journal mailed --out out", "--key bob --with out"} {
			out := s.run("repair acme/shop "+flags, "lacks version 2 of the secret db")
			if strings.Contains(out, unreadPipeline) {
				s.t.Errorf("with %s, the writer's journal counts as unread:\n%s", flags, out)
			}
		}

		// The writer's new journal has nothing from before the recovery. It does not count, and does not block the confirmation.
		s.run(putAsPipeline)
		s.run("repair acme/shop --confirm --journal mallory.journal"+both, unreadPipeline, "The policy is confirmed")
	})
}

func TestRemovedWriterIsNamedOnlyIfItsWritesMayBeLost(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.propose(documentWithWriter()))
		s.lose(true, func() { s.agree(s.allow("new")) })
		s.run("repair acme/shop"+both, unreadPipeline)
		s.run("repair acme/shop --confirm"+both, unreadPipeline)
	})
	onSite(t, func(s *site) {
		s.agree(s.propose(documentWithWriter()))
		s.agree(s.allow("new"))
		s.lose(true, func() {})
		if got := s.repair("acme/shop" + both).UnreadWriters; len(got) > 0 {
			s.t.Errorf("unread writers = %q, want none, because the removal survived", got)
		}
	})
}

const putAsPipeline = "secret put acme/shop/db --file value --key mallory"

// loseSecretOfPipeline loses a rotation and a write of a secret. Only the file pipeline.journal records that write.
func (s *site) loseSecretOfPipeline() {
	s.agree(s.propose(documentWithWriter()))
	clitest.Write(s.t, "value", "password")
	s.run(putAsPipeline)
	s.lose(true, func() {
		s.run(putAsPipeline)
		s.agree("key rotate acme/shop")
	})
	check(os.Rename("mallory.journal", "pipeline.journal"))
}

func TestPrintedConfirmationKeepsAnEarlierSignersJournals(t *testing.T) {
	for _, policies := range []string{"acme/shop", "--all"} {
		onSite(t, func(s *site) {
			s.loseSecretOfPipeline()
			runPrinted := func(out, key string, says ...string) string {
				return s.run(strings.ReplaceAll(printedCommand(out), keyPlaceholder, key), says...)
			}
			bobsRun := s.run("repair " + policies + " --key bob --journal pipeline.journal --out repair.json")
			alicesRun := runPrinted(bobsRun, "alice")
			s.expect(1, printedCommand(alicesRun), "too early for --confirm")

			s.run(putAsPipeline)
			confirmed := runPrinted(runPrinted(alicesRun, "alice"), "bob", "policy is confirmed")
			if strings.Contains(confirmed, unreadPipeline) {
				s.t.Errorf("repair %s: the writer's journal counts as unread in the confirmation:\n%s", policies, confirmed)
			}
		})
	}
}

func TestSurveyPrintsTheJournalsOfEachPolicy(t *testing.T) {
	onSite(t, func(s *site) {
		s.loseSecretOfPipeline()
		want := "claviger repair " + s.policy.String() + " --journal bob.journal --journal pipeline.journal"
		s.run("repair --journal operator.journal --journal bob.journal --journal pipeline.journal", want)
	})
}
