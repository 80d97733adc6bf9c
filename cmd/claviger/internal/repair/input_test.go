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

// rewrite returns a journal with edited entries and correct checksums.
func rewrite(path string, edit func(*journal.Entry)) string {
	entries, _, err := journal.Read(&cli.Streams{}, path)
	check(err)
	for i := range entries {
		edit(&entries[i])
	}
	return string(journal.Encode(entries...))
}

func TestBadJournalSignsNothing(t *testing.T) {
	onSite(t, func(s *site) {
		checkRepaired := s.losePolicy(false)
		good := clitest.Read(s.t, "bob.journal")
		for _, c := range []struct{ text, says string }{
			{"", "it is empty"},
			{good[:len(good)-100], "is truncated"},
			{good + "\x00\x00\x00", "is truncated"},
			{strings.Replace(good, `"generation":1`, `"generation":2`, 1), "line 1 was edited"},
			{strings.Replace(good, `"version":1`, `"version":2`, 1), "later release"},
			{rewrite("bob.journal", func(e *journal.Entry) { e.Cluster[0]++ }), "another cluster"},
			{rewrite("bob.journal", func(e *journal.Entry) { e.Statement = strings.Replace(e.Statement, `"counter": 2`, `"counter": 3`, 1) }), "was edited"},
		} {
			clitest.Write(s.t, "bad", c.text)
			s.expect(1, "repair acme/shop --journal bad"+both, c.says)
		}
		clitest.Write(s.t, "bad", rewrite("operator.journal", func(e *journal.Entry) { e.Command = []string{"cluster", "stop"} }))
		s.expect(1, "repair --journal bad", "was edited")
		clitest.Write(s.t, "bad", rewrite("bob.journal", func(e *journal.Entry) { e.RootID[0]++ }))
		s.run("repair acme/shop --journal bad", "which the cluster does not have")
		withoutJournals(func() { s.expect(1, "repair acme/shop"+both, "found no journal") })
		s.expect(2, "repair acme/shop --journal none", "does not exist")
		s.expect(1, "repair acme/other"+both, "no journal has a statement of the policy")
		s.expect(1, "repair acme/shop --journal bob.journal --key mallory --out out", "not an approver")
		s.expect(2, "repair acme/shop --key bob", "--out")
		s.expect(2, "repair acme/shop --key bob --out bob.journal", "choose another name")
		s.expect(2, "repair acme/shop --skip 0123456789abcdef"+both, "no journal has a statement")
		s.expect(2, "repair acme/shop --move program:db=1.0"+both, "program:db=2")
		s.expect(1, "policy show acme/shop")

		clitest.Write(s.t, "alice.journal", good[:100])
		s.run("repair acme/shop --ignore-damaged"+both, "warning")
		checkRepaired()
	})
}

func TestForgedJournalAllowsNoBuild(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("new"))
		p := s.inCluster()
		s.lose(false, func() {})
		forge := func(d *govern.Document, signer byte) string {
			text := must((&govern.Statement{Claviger: govern.Label, Kind: govern.Change, Cluster: p.ClusterID, Epoch: 1, Policy: p.ID, After: p.Last, Expires: "2030-01-01", Document: d}).Marshal())
			p.Last = govern.Hash(text)
			return string(journal.Encode(journal.Entry{Cluster: p.ClusterID, Policy: p.ID, Done: true, Statement: string(text), Signatures: governtest.Signatures(text, governtest.New(signer))}))
		}
		// Bob alone lowers the threshold, and then signs by that threshold.
		alone := document("new")
		alone.Approvers.Threshold = 1
		clitest.Write(s.t, "forged", forge(alone, 2)+forge(document("evil"), 2))
		if r := s.repair("acme/shop --with forged" + both); len(r.Steps) > 0 || len(r.Questions) != 2 {
			s.t.Errorf("want only questions: %+v", r)
		}
		clitest.Write(s.t, "forged", forge(document("evil"), 3))
		s.expect(1, "repair acme/shop --with forged"+both, "not signed by an approver")
		if s.key("evil", 1) != "" {
			s.t.Error("the forged build gets keys")
		}
	})
}

func TestUnusableJournalOnlyWarns(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("old", "new"))
		s.lose(true, func() {})
		clitest.Write(s.t, "alice.journal", "garbage")
		check(os.Mkdir("bob.journal", 0o700))
		s.run(s.allow("new")+both, "warning: the journal was not written", "warning: the journal is incomplete", "applied")
		s.run("key rotate acme/shop --generation 2"+both, "applied")
	})
}

func TestRepairIsInterruptedAtEachRequest(t *testing.T) {
	testtier.Long(t)
	reached := map[int]bool{} // how many steps were left
	for limit, finished := int64(1), false; !finished && !t.Failed(); limit++ {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			onSite(t, func(s *site) {
				checkRepaired := s.losePolicy(false)
				s.run("repair acme/shop --key bob --out bob.json")
				ctx, interrupt := context.WithCancel(s.t.Context())
				defer interrupt()
				var writes atomic.Int64
				s.network.beforeWrite.Store(new(func() {
					if writes.Add(1) == limit {
						interrupt()
					}
				}))
				s.try(ctx, "repair acme/shop --key alice --with bob.json")
				s.network.beforeWrite.Store(nil)
				finished = ctx.Err() == nil
				reached[len(s.repair("acme/shop --key alice --with bob.json").Steps)] = true
				checkRepaired()
			})
		})
	}
	if len(reached) != 5 {
		t.Errorf("want an interruption before and after each of 4 steps, got %v", reached)
	}
}

// Two approvers who repair at the same time apply each step once. The one who loses a race is told to run the command again.
func TestTwoPeopleRepairAtOnce(t *testing.T) {
	onSite(t, func(s *site) {
		checkRepaired := s.losePolicy(true)
		clitest.Write(s.t, "from-bob", clitest.Read(s.t, "bob.journal"))
		var people sync.WaitGroup
		for _, lines := range [][]string{
			{"--key alice --journal from-bob --out alice.json", "--key bob --out bob.json"},
			{"--key alice --with bob.json", "--key bob --with alice.json"},
		} {
			for _, flags := range lines {
				people.Go(func() {
					if _, said, code := s.try(s.t.Context(), "repair acme/shop "+flags); code != 0 && !strings.Contains(said, "Run the command again") {
						s.t.Errorf("repair %s: got %q, want success or advice to run it again", flags, said)
					}
				})
			}
			people.Wait()
		}
		checkRepaired()
		if r := s.repair("acme/shop" + both); len(r.Steps) > 0 || !r.Unconfirmed || s.inCluster().Accepted != 4 {
			s.t.Errorf("want each step once, and no confirmation: %+v", r)
		}
	})
}
