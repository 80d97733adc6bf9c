package repair

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// editJournal returns a journal with edited entries and correct checksums.
func editJournal(path string, edit func(*journal.Entry)) string {
	entries, _, err := journal.Read(&cli.Streams{}, path)
	panicOnError(err)
	for i := range entries {
		edit(&entries[i])
	}
	return string(journal.Encode(entries...))
}

func TestBadJournalSignsNothing(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		checkRepaired := s.losePolicy()
		good := clitest.Read(s.t, "bob.journal")
		for _, c := range []struct{ text, wantText string }{
			{"", "it is empty"},
			{good[:len(good)-100], "is truncated"},
			{good + "\x00\x00\x00", "is truncated"},
			{strings.Replace(good, `"generation":1`, `"generation":2`, 1), "line 2 was edited"},
			{strings.Replace(good, `"version":1`, `"version":2`, 1), "later release"},
			{editJournal("bob.journal", func(e *journal.Entry) { e.Cluster[0]++ }), "another cluster"},
			{editJournal("bob.journal", func(e *journal.Entry) { e.Statement = strings.Replace(e.Statement, `"counter": 2`, `"counter": 3`, 1) }), "was edited"},
		} {
			clitest.Write(s.t, "bad", c.text)
			s.expectExit(1, "repair acme/shop --journal bad"+bothKeys, c.wantText)
		}
		clitest.Write(s.t, "bad", editJournal("operator.journal", func(e *journal.Entry) { e.Command = []string{"cluster", "stop"} }))
		s.expectExit(1, "repair --journal bad", "was edited")
		clitest.Write(s.t, "bad", editJournal("bob.journal", func(e *journal.Entry) { e.RootID[0]++ }))
		s.mustRun("repair acme/shop --journal bad", "which the cluster does not have")
		withoutJournals(func() { s.expectExit(1, "repair acme/shop"+bothKeys, "neither the cluster nor a journal") })
		s.expectExit(2, "repair acme/shop --journal none", "does not exist")
		s.expectExit(1, "repair acme/other"+bothKeys, "neither the cluster nor a journal")
		s.expectExit(2, "repair --out folder"+bothKeys, "--out needs one --key")
		s.expectExit(2, "repair acme/shop --skip 0123456789abcdef"+bothKeys, "no journal has a statement")
		s.expectExit(2, "repair acme/shop --move program:db=1.0"+bothKeys, "program:db=2")
		s.expectExit(1, "policy show acme/shop")

		clitest.Write(s.t, "alice.journal", clitest.Read(s.t, "alice.journal")+good[:100])
		s.mustRun("repair acme/shop --ignore-damaged"+bothKeys, "warning")
		checkRepaired()
	})
}

func TestForgedJournalAllowsNoBuild(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		p := s.readPolicy()
		s.loseChanges(func() {})
		forge := func(d *govern.Document, signer byte) string {
			text := must((&govern.Statement{Claviger: govern.Label, Kind: govern.Change, Cluster: p.ClusterID, Epoch: 1, Policy: p.ID, After: p.Last, Expires: "2030-01-01", Document: d}).Marshal())
			p.Last = govern.Hash(text)
			return string(journal.Encode(journal.Entry{Cluster: p.ClusterID, Policy: p.ID, Done: true, Statement: string(text), Signatures: governtest.Signatures(text, governtest.New(signer))}))
		}
		// Bob alone lowers the threshold, and then signs by that threshold.
		alone := documentAllowing("new")
		alone.Approvers.Threshold = 1
		clitest.Write(s.t, "forged", forge(alone, 2)+forge(documentAllowing("evil"), 2))
		s.admitForgery()
		if r := s.runRepair("acme/shop --journal forged" + bothKeys); len(r.Steps) > 0 || len(r.Questions) != 2 {
			s.t.Errorf("want only questions: %+v", r)
		}
		clitest.Write(s.t, "forged", forge(documentAllowing("evil"), 3))
		s.expectExit(1, "repair acme/shop --journal forged"+bothKeys, "not signed by an approver")
		if s.requestKey("evil", 1) != "" {
			s.t.Error("the forged build gets keys")
		}
	})
}

func TestDamagedJournalOnlyWarns(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("old", "new"))
		s.loseChanges(func() {})
		s.mustRun("repair" + bothKeys)
		clitest.Write(s.t, "alice.journal", "garbage")
		s.mustRun(s.allowCommand("new")+bothKeys, "warning: the journal is incomplete", "applied")
		s.mustRun("key rotate acme/shop --generation 2"+bothKeys, "applied")
	})
}

// A journal that lacks its last statement looks complete, so a repair would undo that statement without a word.
func TestNothingIsSentThatItsJournalLacks(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("old", "new"))
		s.mustRun("cluster team early --member alice.pub --key operator")
		for _, c := range []struct{ journal, command, thenSays string }{
			{"alice.journal", s.allowCommand("new") + bothKeys, "applied"},
			{"alice.journal", "secret put acme/shop/db --file alice.pub" + bothKeys, "The secret is stored"},
			{"operator.journal", "cluster team late --member alice.pub --key operator", "accepted"},
		} {
			panicOnError(os.Rename(c.journal, "saved"))
			panicOnError(os.Mkdir(c.journal, 0o700)) // even root cannot append to a folder
			s.expectExit(1, c.command, "nothing was sent: the journal cannot be written")
			panicOnError(os.Remove(c.journal))
			panicOnError(os.Rename("saved", c.journal))
			s.mustRun(c.command, c.thenSays)
		}
	})
}

func TestRepairSendsNothingThatItsJournalLacks(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("old", "new"))
		s.loseChanges(func() { s.proposeAndApprove(s.allowCommand("new")) })
		before := s.readPolicy().Last

		// The repair must still be able to read the journal. Nothing is appended to one in UTF-16, even by root.
		saved := must(os.ReadFile("bob.journal"))
		wide := []byte{0xff, 0xfe}
		for _, b := range saved {
			wide = append(wide, b, 0)
		}
		panicOnError(os.WriteFile("bob.journal", wide, 0o600))
		s.expectExit(1, "repair"+bothKeys, "the journal cannot be written")
		if p := s.readPolicy(); p.Last != before || len(p.Open) > 0 {
			s.t.Error("the cluster has received a statement")
		}

		panicOnError(os.WriteFile("bob.journal", saved, 0o600))
		s.mustRun("repair" + bothKeys)
		s.expectKeys("after the repair", false, true)
	})
}

func TestRepairIsInterruptedAtEachRequest(t *testing.T) {
	testtier.Long(t)
	reached := map[int]bool{} // how many steps were left
	for limit, finished := int64(1), false; !finished && !t.Failed(); limit++ {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			withCluster(t, func(s *testCluster) {
				checkRepaired := s.losePolicy()
				s.mustWait("repair --key bob")
				ctx, interrupt := context.WithCancel(s.t.Context())
				defer interrupt()
				var writes atomic.Int64
				s.network.beforeWrite.Store(new(func() {
					if writes.Add(1) == limit {
						interrupt()
					}
				}))
				s.tryCommand(ctx, "repair acme/shop --key alice")
				s.network.beforeWrite.Store(nil)
				finished = ctx.Err() == nil
				reached[len(s.runRepair("acme/shop --key alice").Steps)] = true
				checkRepaired()
			})
		})
	}
	if len(reached) != 3 {
		t.Errorf("want an interruption before and after each of 2 steps, got %v", reached)
	}
}

func TestTwoApproversRepairAtOnce(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		checkRepaired := s.losePolicy()
		var approvers sync.WaitGroup
		for range 3 { // one to learn of the other's journal, one to sign, and one to see the other's signatures
			for _, key := range []string{"alice", "bob"} {
				approvers.Go(func() {
					if _, errText, code := s.tryCommand(s.t.Context(), "repair --key "+key); code != 0 && code != cli.ExitPending {
						s.t.Errorf("the repair of %s has failed: %s", key, errText)
					}
				})
			}
			approvers.Wait()
		}
		checkRepaired()
		if r := s.runRepair("acme/shop" + bothKeys); len(r.Steps) > 0 || s.readPolicy().Accepted != 3 {
			s.t.Errorf("want each step once: %+v", r)
		}
	})
}
